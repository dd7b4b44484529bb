//go:build !linux

package export

import "syscall"

func limitUnacknowledged(_, _ string, _ syscall.RawConn) error { return nil }
