package pop

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// HardenProcess protects the memory of this process, and the keys in it, as far as the
// operating system allows. On Linux, it disables core dumps, and no process of the same user
// can attach a debugger or read /proc/PID/mem (prctl(2) PR_SET_DUMPABLE). On other systems it
// returns errors.ErrUnsupported. Call it early in main.
//
// It does not stop root, and it does not prevent swapping (encrypt the swap space). It does not
// lock the pages of a key, because signing copies the key to other places on the heap.
func HardenProcess() error {
	if err := unix.Setrlimit(unix.RLIMIT_CORE, &unix.Rlimit{}); err != nil {
		return fmt.Errorf("pop: no core dumps: %w", err)
	}
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("pop: not dumpable: %w", err)
	}
	return nil
}
