package main

import (
	"io"
	"strings"
	"testing"
)

func TestVerdicts(t *testing.T) {
	const put = `{"kind":"put","value":"a","invoked":1,"completed":2}`
	const lost = `{"kind":"put","value":"b","invoked":3,"completed":null}`
	const getA, getB = `{"kind":"get","found":"a","invoked":7,"completed":8}`, `{"kind":"get","found":"b","invoked":5,"completed":6}`
	const swap = `{"kind":"swap","expected":"a","value":"b","found":"a","invoked":3,"completed":4,"succeeded":`
	for history, want := range map[string]int{
		put + lost + getA:           0,
		put + lost + getB:           0,
		put + lost + getB + getA:    1,
		put + swap + "true}" + getB: 0,
		put + swap + "true}" + getA: 1,
		put + swap + "false}":       1,
		put + `{"kind":"get","found":null,"invoked":3,"completed":4}`:          1,
		put + `{"kind":"delete","found":"a","invoked":3,"completed":4}` + getA: 1,
		`{"kind":"append"}`: 2,
		"":                  2,
	} {
		if got := check(strings.NewReader(history), io.Discard); got != want {
			t.Errorf("got status %d, want %d, for %s", got, want, history)
		}
	}
}
