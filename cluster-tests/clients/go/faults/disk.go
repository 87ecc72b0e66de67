package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A disk delays the system calls that make data durable, through seccomp notifications, as
// cluster-tests/runs/supervisor/ does. etcd calls fdatasync. Quorate also writes to files opened with O_DSYNC.
// A hung disk holds up reads too, except those of etcd, which maps its file.
type disk struct {
	listener   uintptr
	delay      atomic.Int64
	hasDelayed atomic.Bool
}

// The kernel's seccomp_notif.
type notification struct {
	id           uint64
	thread       uint32
	_            uint32
	call         int32
	_            uint32
	_            uint64
	descriptor   uint64
	_, _, _, _   uint64
	pwritevFlags uint64
}

// The kernel's seccomp_notif_resp.
type response struct {
	id    uint64
	_     int64
	_     int32
	flags uint32
}

// interceptSyncs applies to the current thread, and to every process that it starts.
func interceptSyncs() *disk {
	// The call's number is at offset 0.
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}}
	for _, call := range []uint32{unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_PWRITE64, unix.SYS_PWRITEV, unix.SYS_PWRITEV2, unix.SYS_PREAD64} {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// Without the second flag, every signal of Go's runtime would restart one of etcd's delays.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		check(errno, "install a seccomp filter, which needs Linux 5.19")
	}
	d := &disk{listener: listener}
	go d.serve()
	return d
}

func (d *disk) serve() {
	for {
		var call notification
		if !d.ioctl(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)) {
			continue
		}
		proceed := func() {
			d.ioctl(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&response{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}))
		}
		if delay := time.Duration(d.delay.Load()); delay > 0 && call.waitsFor(delay) {
			d.hasDelayed.Store(true)
			time.AfterFunc(delay, proceed)
		} else {
			proceed()
		}
	}
}

// ioctl returns false if the caller is no longer waiting.
func (d *disk) ioctl(request uintptr, argument unsafe.Pointer) bool {
	for {
		switch _, _, errno := unix.Syscall(unix.SYS_IOCTL, d.listener, request, uintptr(argument)); errno {
		case 0:
			return true
		case unix.ENOENT:
			return false
		case unix.EINTR:
		default:
			check(errno, "handle an intercepted system call")
		}
	}
}

// waitsFor reports whether a disk with this delay holds up the call. A slow disk's reads come from the page cache.
func (n notification) waitsFor(delay time.Duration) bool {
	if n.call == unix.SYS_PREAD64 {
		return delay == forever
	}
	return n.isSync()
}

func (n notification) isSync() bool {
	if n.call == unix.SYS_FSYNC || n.call == unix.SYS_FDATASYNC {
		return true
	}
	if n.call == unix.SYS_PWRITEV2 && n.pwritevFlags&(unix.RWF_DSYNC|unix.RWF_SYNC) != 0 {
		return true
	}
	info, err := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%d", n.thread, int32(n.descriptor)))
	if err != nil {
		// The caller has been killed.
		return false
	}
	_, rest, _ := strings.Cut(string(info), "flags:\t")
	octal, _, _ := strings.Cut(rest, "\n")
	flags, err := strconv.ParseUint(octal, 8, 64)
	check(err, "read a file's flags")
	// O_SYNC includes this bit.
	return flags&unix.O_DSYNC != 0
}
