package main

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"
)

// confine lets the kernel enforce maxMemory, and forbids new files and sockets.
func confine() error {
	statm, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return err
	}
	var pages uint64
	if _, err := fmt.Sscan(string(statm), &pages); err != nil {
		return err
	}
	// If the machine runs out of memory, the kernel should end this process, and not the node.
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0)
	time.Sleep(time.Microsecond) // the first timer opens the runtime's descriptors

	limit := func(resource int, n uint64) error {
		return syscall.Setrlimit(resource, &syscall.Rlimit{Cur: n, Max: n})
	}
	// Go reserves its heap in steps of 64 MiB, and has the first. The limit leaves three more
	// steps, and half a step for the runtime's own tables.
	space := pages*uint64(os.Getpagesize()) + maxMemory - 32<<20
	return errors.Join(limit(syscall.RLIMIT_AS, space), limit(syscall.RLIMIT_CORE, 0), limit(syscall.RLIMIT_NOFILE, 0))
}

// processorTime returns the time that the process has run. A busy machine does not add to it.
func processorTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		fail("reading the processor time: " + err.Error())
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
