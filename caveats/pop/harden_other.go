//go:build !linux

package pop

import "errors"

// HardenProcess protects the memory of this process on Linux. Here it returns
// errors.ErrUnsupported.
func HardenProcess() error { return errors.ErrUnsupported }
