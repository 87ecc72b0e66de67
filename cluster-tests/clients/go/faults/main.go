// The program behind `scripts/bench faults`: Quorate and etcd under the same faults and the same load.
// docs/faults.md describes the method.
//
// Each run is a child process in namespaces of its own, so runs share no ports, disks or name servers.
//
//	situations.go  the table's rows
//	run.go         one situation on one store
//	faults.go      the faults, each with a check that it took effect
//	member.go      a member's machine and process
//	network.go     the router between the machines
//	disk.go        slow syncs
//	names.go       two name servers
//	certificate.go a peer certificate that expires
//	secure.go      TLS and users, for the runs that check doctor
//	load.go        requests, leases and watches
//	doctor.go      what `quorate doctor` must say in each situation
//	figures.go     from requests to a row
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// The name under which the program starts itself for one run.
const childName = "bench-faults-run"

// Far longer than any situation takes.
const runTimeout = 4 * time.Minute

const usage = `scripts/bench faults [OPTION...] [SITUATION...]

Runs Quorate and etcd through slow and half-broken situations under the same load, and prints a Markdown table.
Runs every situation unless you name some. Set QUORATE_BIN to use a program that is already built.

`

var checksDoctor = flag.Bool("doctor", false, "run Quorate with TLS and users, and fail unless quorate doctor names each cause first")

type job struct {
	situation situation
	store     string
	figures   figures
	err       error
}

// check ends the program, or the run, after an error that leaves nothing to measure.
func check(err error, doing string) {
	if err != nil {
		log.Fatalf("cannot %s: %v", doing, err)
	}
}

func main() {
	log.SetFlags(0)
	if os.Args[0] == childName {
		log.SetFlags(log.Ltime | log.Lmicroseconds | log.LUTC)
		result := measure(situationNamed(os.Args[1]), os.Args[2], os.Args[3], os.Args[4] == "true")
		check(json.NewEncoder(os.Stdout).Encode(result), "report the figures")
		return
	}
	parallel := flag.Int("jobs", 3, "number of clusters that run side by side")
	only := flag.String("store", "", "run only quorate or only etcd")
	dir := flag.String("dir", "target/bench-faults", "each invocation keeps its table and logs in a new directory here")
	list := flag.Bool("list", false, "list the situations")
	flag.Usage = func() {
		fmt.Fprint(os.Stderr, usage)
		flag.PrintDefaults()
	}
	flag.Parse()
	if *list {
		for _, it := range situations {
			fmt.Printf("%-28s %s\n", it.name, it.description)
		}
		return
	}
	if *parallel < 1 {
		log.Fatal("--jobs must be at least 1")
	}
	jobs := plan(flag.Args(), *only)
	check(os.MkdirAll(*dir, 0o755), "create the directory for logs")
	logs, err := os.MkdirTemp(*dir, time.Now().UTC().Format("20060102-150405-"))
	check(err, "create the directory for logs")
	log.Printf("%d runs, with logs in %s", len(jobs), logs)
	runAll(jobs, *parallel, logs)

	table := tableHeader
	for _, it := range jobs {
		table += it.row() + "\n"
	}
	fmt.Print(table)
	check(os.WriteFile(filepath.Join(logs, "table.md"), []byte(table), 0o644), "save the table")
	if slices.ContainsFunc(jobs, func(it *job) bool { return it.err != nil }) {
		log.Fatalf("some runs ended with an error: see run.log in their directories under %s", logs)
	}
}

func plan(names []string, only string) (jobs []*job) {
	stores := []string{"quorate", "etcd"}
	if slices.Contains(stores, only) {
		stores = []string{only}
	} else if only != "" {
		log.Fatalf("unknown store %q: use quorate or etcd", only)
	}
	for _, store := range stores {
		_, err := exec.LookPath(program(store))
		check(err, "find "+store)
	}
	chosen := situations
	if len(names) > 0 {
		chosen = nil
		for _, name := range names {
			chosen = append(chosen, situationNamed(name))
		}
	}
	for _, it := range chosen {
		for _, store := range stores {
			jobs = append(jobs, &job{situation: it, store: store})
		}
	}
	return jobs
}

// program returns the store's program, which scripts/bench passes in QUORATE_BIN or ETCD_BIN.
func program(store string) string {
	return os.Getenv(strings.ToUpper(store) + "_BIN")
}

func runAll(jobs []*job, parallel int, logs string) {
	var running sync.WaitGroup
	slots := make(chan struct{}, parallel)
	for index, it := range jobs {
		slots <- struct{}{}
		running.Go(func() {
			it.err = it.run(filepath.Join(logs, fmt.Sprintf("%02d-%s-%s", index+1, it.situation.name, it.store)))
			log.Printf("%d/%d %s", index+1, len(jobs), it.row())
			<-slots
		})
	}
	running.Wait()
}

func (j *job) run(dir string) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	output, err := os.Create(filepath.Join(dir, "run.log"))
	if err != nil {
		return err
	}
	defer output.Close()
	server, err := exec.LookPath(program(j.store))
	if err == nil {
		server, err = filepath.Abs(server)
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), runTimeout)
	defer cancel()
	child := exec.CommandContext(ctx, "/proc/self/exe", j.situation.name, j.store, server, fmt.Sprint(*checksDoctor))
	child.Args[0], child.Dir, child.Stderr = childName, dir, output
	// Without the caller's proxies and ETCD_ settings.
	child.Env = []string{"PATH=" + os.Getenv("PATH") + ":/usr/sbin:/sbin"}
	child.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS | syscall.CLONE_NEWNET,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
		Pdeathsig:   syscall.SIGKILL,
	}
	result, err := child.Output()
	switch {
	case err == nil:
		return json.Unmarshal(result, &j.figures)
	case ctx.Err() != nil:
		return fmt.Errorf("the run did not finish in %v", runTimeout)
	case child.ProcessState == nil:
		return fmt.Errorf("cannot create user namespaces: %w", err)
	}
	text, _ := os.ReadFile(output.Name())
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return fmt.Errorf("%s (%w)", lines[len(lines)-1], err)
}

func (j *job) row() string {
	store := strings.Replace(j.store, "quorate", "Quorate", 1)
	if j.err != nil {
		return fmt.Sprintf("| %s | %s | | | | | | | **error:** %v |", j.situation.description, store, j.err)
	}
	return fmt.Sprintf("| %s | %s | %s |", j.situation.description, store, j.figures.cells())
}
