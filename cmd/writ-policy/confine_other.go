//go:build !linux

package main

import "time"

var started = time.Now()

// confine does nothing here. Only watch enforces the limits.
func confine() error { return nil }

// processorTime returns the elapsed time instead.
func processorTime() time.Duration { return time.Since(started) }
