package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os/exec"
	"slices"
	"strings"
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

func (r *run) checkDoctor(situation, program string) {
	var endpoints []string
	for _, m := range r.all {
		endpoints = append(endpoints, clientURL(m.number))
	}
	// The exit code isn't 0 if there are findings.
	output, exit := exec.Command(program, "doctor", "-w", "json", "--endpoints", strings.Join(endpoints, ",")).Output()
	log.Printf("doctor (%v): %s", exit, output)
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
	}), fmt.Sprintf("doctor found %v, which isn't the cause", found))
}
