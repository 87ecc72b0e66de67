package main

import (
	"errors"
	"testing"
	"time"
)

var errRefused = errors.New("refused")

func at(seconds float64) time.Time {
	return time.Unix(1000, 0).Add(time.Duration(seconds * float64(time.Second)))
}

func put(began, ended float64, err error) request {
	return request{isPut: true, began: at(began), ended: at(ended), err: err}
}

func TestFailuresAreLateTwoSecondsAfterTheLatestFault(t *testing.T) {
	got := summarize([]request{
		put(-2, -1, nil),
		put(-1, 4, errRefused),
		put(1, 6, errRefused),
		put(3, 8, errRefused),
		put(9.9, 10.1, errRefused),
		put(11, 12, errRefused),
		put(13, 14, errRefused),
		put(15, 16, nil),
	}, []time.Time{at(0), at(10)}, at(20))
	if got.Requests != 7 || got.Failed != 6 || got.FailedLate != 2 {
		t.Errorf("got %+v", got)
	}
}

func TestLongestWaitEndsOnlyWithASuccessfulPut(t *testing.T) {
	get := request{began: at(4), ended: at(4)}
	for name, it := range map[string]struct {
		requests     []request
		seconds      time.Duration
		stillWaiting bool
	}{
		"from the fault":     {[]request{put(-3, -2, nil), put(5, 7, nil)}, 7, false},
		"between two writes": {[]request{put(0, 9, nil), put(0.5, 1, nil), get, put(5, 5, errRefused)}, 8, false},
		"until the end":      {[]request{put(0, 1, nil), get, put(9, 12, errRefused)}, 9, true},
		"beyond the end":     {[]request{put(0, 1, nil), put(9, 12, nil)}, 11, false},
		"without any write":  {[]request{get}, 10, true},
	} {
		got := summarize(it.requests, []time.Time{at(0)}, at(10))
		if got.LongestWait != it.seconds*time.Second || got.StillWaiting != it.stillWaiting {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}
