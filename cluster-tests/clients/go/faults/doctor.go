package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os/exec"
	"slices"
	"strings"
	"sync"
)

// A cause is a kind of finding, and the members that it must name. Without members, it can name any.
type cause struct {
	kind    string
	members []*member
}

// causes returns the findings that must come first. If it returns none, there must be none.
func (r *run) causes(situation string) []cause {
	leader, follower := []*member{r.leader}, []*member{r.follower}
	killed := cause{"member-down", slices.DeleteFunc(slices.Clone(r.all), func(m *member) bool { return !m.killed })}
	causes, isKnown := map[string][]cause{
		"healthy":                    nil,
		"killed-leader":              {killed},
		"isolated-leader":            {{"member-down", leader}},
		"flapping-leader":            nil,
		"blackout":                   nil,
		"cut-link":                   {{"broken-link", nil}},
		"sync-6s-follower":           {{"disk-hung", follower}},
		"closed-port-kill":           {killed, {"broken-link", follower}},
		"paused-quorum":              {{"member-paused", nil}},
		"sync-50ms-all":              {{"slow-disk", r.all}},
		"sync-200ms-all":             {{"slow-disk", r.all}},
		"sync-400ms-all":             {{"slow-disk", r.all}},
		"sync-1s-all":                {{"slow-disk", r.all}},
		"sync-200ms-leader":          {{"slow-disk", leader}},
		"sync-1s-leader":             {{"slow-disk", leader}},
		"sync-1s-follower":           {{"slow-disk", follower}},
		"sync-50ms-all-kill":         {killed, {"slow-disk", nil}},
		"sync-200ms-all-kill":        {killed, {"slow-disk", nil}},
		"sync-1s-follower-kill":      {killed, {"slow-disk", follower}},
		"hung-disk-leader":           {{"disk-hung", leader}},
		"hung-disk-follower":         {{"disk-hung", follower}},
		"full-disk-restart":          {{"disk-full", follower}},
		"thin-all":                   {{"slow-link", nil}},
		"thin-all-large-put":         {{"slow-link", nil}},
		"thin-follower-large-put":    {{"slow-link", follower}},
		"closed-port-leader":         {{"broken-link", leader}},
		"closed-port-follower":       {{"broken-link", follower}},
		"large-packets-leader":       {{"large-packets-lost", leader}},
		"large-packets-follower":     {{"large-packets-lost", follower}},
		"delay-all":                  {{"slow-link", r.all}},
		"delay-loss-all":             {{"slow-link", nil}},
		"loss-leader":                {{"slow-link", leader}},
		"paused-leader":              {{"member-paused", leader}},
		"paused-follower":            {{"member-paused", follower}},
		"throttled-leader":           {{"member-paused", leader}},
		"throttled-all":              {{"member-paused", r.all}},
		"expired-certificate-kill":   {{"certificate-expired", nil}, killed},
		"silent-name-server-restart": {{"name-server-silent", nil}},
	}[situation]
	require(isKnown, "doctor.go has no causes for "+situation)
	return causes
}

type finding struct {
	Kind    string
	Members []string
}

// endpoints returns the administrator's endpoints in the worst order: a member that is down, or else a faulty one, comes first.
func (r *run) endpoints(situation string) string {
	text, err := asClient(administrator, `printf %s "$ETCDCTL_ENDPOINTS"`).Output()
	check(err, "read the endpoints")
	endpoints := strings.Split(string(text), ",")
	first := slices.IndexFunc(r.all, (*member).hasExited)
	if causes := r.causes(situation); first < 0 && len(causes) > 0 && len(causes[0].members) > 0 {
		first = slices.Index(r.all, causes[0].members[0])
	}
	if first > 0 {
		endpoints[0], endpoints[first] = endpoints[first], endpoints[0]
	}
	return strings.Join(endpoints, ",")
}

// checkDoctor asks from the client machine, with both kinds of login. They run together, because some findings expire.
func (r *run) checkDoctor(situation string) {
	doctor := "ETCDCTL_ENDPOINTS=" + r.endpoints(situation) + " quorate doctor -w json"
	log.Print(doctor)
	var running sync.WaitGroup
	for login, command := range map[string]*exec.Cmd{
		"certificate": asClient(administrator, doctor),
		"password":    asClient(guest, "ETCDCTL_USER=root ETCDCTL_PASSWORD=$(cat "+passwordFile+") "+doctor),
	} {
		running.Go(func() { r.checkDiagnosis(situation, login, command) })
	}
	running.Wait()
}

func (r *run) checkDiagnosis(situation, login string, doctor *exec.Cmd) {
	// The exit code isn't 0 if there are findings.
	output, exit := doctor.Output()
	log.Printf("doctor with a %s (%v): %s", login, exit, output)
	var report struct{ Findings []finding }
	check(json.Unmarshal(output, &report), "read the diagnosis")
	// These disks really are smaller than the default quota.
	found := slices.DeleteFunc(report.Findings, func(it finding) bool { return it.Kind == "disk-low" })
	// The load fits through these links, so they have a symptom only after a burst.
	if situation == "thin-all" && len(found) == 0 {
		return
	}
	causes := r.causes(situation)
	if 0 < len(causes) && len(causes) < len(found) {
		found = found[:len(causes)]
	}
	require(slices.EqualFunc(found, causes, func(it finding, wanted cause) bool {
		return it.Kind == wanted.kind && (wanted.members == nil || fmt.Sprint(it.Members) == fmt.Sprint(wanted.members))
	}), fmt.Sprintf("doctor with a %s found %v, which isn't the cause", login, found))
}
