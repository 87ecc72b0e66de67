package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Failures of requests that begin this soon after a fault don't count as late.
const settling = 2 * time.Second

const tableHeader = `| situation | store | failed requests | failed after 2 s | longest wait | lost leases | ended watches | failed without retries | notes |
|---|---|--:|--:|--:|--:|--:|--:|---|
`

type request struct {
	isPut        bool
	began, ended time.Time
	// Set for a successful put.
	revision int64
	err      error
}

type figures struct {
	Requests, Failed, FailedLate int
	PlainRequests, PlainFailed   int
	// The longest time without a successful put.
	LongestWait time.Duration
	// The longest wait had not ended when the run did.
	StillWaiting             bool
	LostLeases, EndedWatches int
	Notes                    []string
}

// summarize covers the time from the first of the steps, which are the starts of the faults, to the end.
func summarize(requests []request, steps []time.Time, end time.Time) (result figures) {
	var writes []time.Time
	for _, it := range requests {
		if it.ended.Before(steps[0]) {
			continue
		}
		result.Requests++
		if it.err != nil {
			result.Failed++
			if isLate(it, steps) {
				result.FailedLate++
			}
		} else if it.isPut {
			writes = append(writes, it.ended)
		}
	}
	slices.SortFunc(writes, time.Time.Compare)
	previous := steps[0]
	for index, next := range append(writes, end) {
		if wait := next.Sub(previous); wait > result.LongestWait {
			result.LongestWait, result.StillWaiting = wait, index == len(writes)
		}
		previous = next
	}
	return result
}

// isLate reports whether the request began more than the settling time after the latest fault. A request that was under
// way when a fault began is attributed to that fault.
func isLate(it request, steps []time.Time) bool {
	for _, step := range slices.Backward(steps) {
		if step.Before(it.ended) {
			return it.began.Sub(step) > settling
		}
	}
	return false
}

// revisionAt returns the highest revision that had been acknowledged at that time.
func revisionAt(requests []request, at time.Time) (revision int64) {
	for _, it := range requests {
		if it.ended.Before(at) {
			revision = max(revision, it.revision)
		}
	}
	return revision
}

func (f figures) cells() string {
	wait := fmt.Sprintf("%.1f s", f.LongestWait.Seconds())
	if f.StillWaiting {
		wait = "over " + wait
	}
	const streams = members * streamsPerMember
	return fmt.Sprintf("%.1f%% (%d of %d) | %d | %s | %d of %d | %d of %d | %.1f%% (%d of %d) | %s",
		100*float64(f.Failed)/float64(f.Requests), f.Failed, f.Requests, f.FailedLate, wait,
		f.LostLeases, streams, f.EndedWatches, streams,
		100*float64(f.PlainFailed)/float64(f.PlainRequests), f.PlainFailed, f.PlainRequests, strings.Join(f.Notes, "; "))
}
