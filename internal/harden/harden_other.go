//go:build !linux

package harden

import "errors"

// Process protects the memory of this process on Linux. Here it returns
// errors.ErrUnsupported.
func Process() error { return errors.ErrUnsupported }
