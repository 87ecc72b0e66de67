package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"syscall"
	"time"
)

// Puts and gets alternate, and so do the members.
const plainInterval = 50 * ms

// The plain client uses the JSON gateway. It never retries, and never takes a request to another member.
var plainClient = &http.Client{Transport: access.http, Timeout: requestTimeout}

func (l *load) sendPlainRequests() {
	ticks := time.NewTicker(plainInterval)
	defer ticks.Stop()
	for turn := 0; ; turn++ {
		select {
		case <-l.stop:
			return
		case <-ticks.C:
			l.running.Go(func() { l.sendPlain(turn%2 == 0, turn%members+1) })
		}
	}
}

func (l *load) sendPlain(isPut bool, number int) {
	path, body := "/v3/kv/range", `{"key":"cGxhaW4="}`
	if isPut {
		path, body = "/v3/kv/put", `{"key":"cGxhaW4=","value":"dg=="}`
	}
	it := request{isPut: isPut, began: time.Now()}
	_, it.err = post(clientURL(number)+path, body)
	it.ended = time.Now()
	// A member that isn't running says nothing about its store.
	if errors.Is(it.err, syscall.ECONNREFUSED) {
		return
	}
	l.lock.Lock()
	defer l.lock.Unlock()
	l.plainRequests = append(l.plainRequests, it)
}

func post(url, body string) ([]byte, error) {
	call, err := http.NewRequest(http.MethodPost, url, strings.NewReader(body))
	check(err, "create a request")
	call.Header.Set("Content-Type", "application/json")
	if access.token != "" {
		call.Header.Set("Authorization", access.token)
	}
	response, err := plainClient.Do(call)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %q", url, text)
	}
	return text, err
}
