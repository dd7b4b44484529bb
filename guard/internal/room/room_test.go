package room

import (
	"strconv"
	"testing"
)

// One caller's share leaves room for twenty others.
func TestRoom(t *testing.T) {
	r := &Room{Size: 256}
	for i := range 21 {
		n := 0
		for r.Take(string(rune('a'+i)), 1) {
			n++
		}
		if n < 4 {
			t.Errorf("caller %d has room for %d", i, n)
		}
		defer r.Leave(string(rune('a'+i)), int64(n))
	}
	if r.taken > r.Size {
		t.Errorf("%d taken", r.taken)
	}
}

// Callers of any number take a bounded part.
func TestManyCallers(t *testing.T) {
	r := &Room{Size: 256}
	for i := range 5000 {
		r.Take(strconv.Itoa(i), 1)
	}
	if r.taken != 4*r.Size {
		t.Errorf("%d taken", r.taken)
	}
}
