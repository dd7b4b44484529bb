package oauth

import (
	"crypto/rand"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	deviceLife     = 5 * time.Minute
	deviceInterval = 2 * time.Second // between two polls
	maxDevices     = 2048
	maxWrongCodes  = 10      // of one person in deviceLife
	maxGuessers    = 1 << 14 // people with wrong codes

	codeLetters = "BCDFGHJKLMNPQRSTVWXZ" // RFC 8628, section 6.1
	codeLength  = 8
)

// device is a machine that waits for a person.
type device struct {
	id, userCode string
	query        string // its authorization request
	from         netip.Addr
	began        time.Time

	person  string // the subject that typed the code
	polled  time.Time
	code    string // the sealed authorization code, once the person has agreed
	refusal error
}

func (d *device) decided() bool { return d.code != "" || d.refusal != nil }

func (d *device) shownCode() string { return d.userCode[:4] + "-" + d.userCode[4:] }

// network is the holder of a share: an IPv4 address, or the /48 that an IPv6 site usually has.
func (d *device) network() netip.Prefix {
	p, _ := d.from.Prefix(min(48, d.from.BitLen()))
	return p
}

// devices has the open device requests, on the leader only. The zero value is ready.
type devices struct {
	mu     sync.Mutex // guards the fields, and those of each device
	open   []*device  // oldest first
	shares map[netip.Prefix]int
	wrong  map[string]int // by subject
	since  time.Time      // the start of wrong
}

func newUserCode() string {
	var code []byte
	for b := make([]byte, 1); len(code) < codeLength; {
		if rand.Read(b); int(b[0]%32) < len(codeLetters) {
			code = append(code, codeLetters[b[0]%32])
		}
	}
	return string(code)
}

// lock locks the table, and removes the requests that have ended.
func (t *devices) lock(now time.Time) {
	t.mu.Lock()
	for len(t.open) > 0 && now.Sub(t.open[0].began) >= deviceLife {
		t.remove(0)
	}
}

func (t *devices) remove(i int) {
	n := t.open[i].network()
	if t.shares[n]--; t.shares[n] == 0 {
		delete(t.shares, n)
	}
	t.open = slices.Delete(t.open, i, i+1)
}

func (t *devices) byID(id string) int {
	return slices.IndexFunc(t.open, func(d *device) bool { return d.id == id })
}

func (t *devices) byCode(code string) int {
	return slices.IndexFunc(t.open, func(d *device) bool { return d.userCode == code })
}

// add returns the user code of a new request. In a full table, the network with the most requests
// loses its oldest.
func (t *devices) add(d *device) string {
	t.lock(d.began)
	defer t.mu.Unlock()
	if len(t.open) >= maxDevices {
		most := slices.Max(slices.Collect(maps.Values(t.shares)))
		t.remove(slices.IndexFunc(t.open, func(d *device) bool { return t.shares[d.network()] == most }))
	}
	for d.userCode == "" || t.byCode(d.userCode) >= 0 {
		d.userCode = newUserCode()
	}
	if t.shares == nil {
		t.shares = make(map[netip.Prefix]int)
	}
	t.open = append(t.open, d)
	t.shares[d.network()]++
	return d.shownCode()
}

// claim gives a request to the first person who types its code. problem is a sentence for that person.
func (t *devices) claim(typed, person string, now time.Time) (d device, problem string) {
	typed = strings.ToUpper(strings.NewReplacer("-", "", " ", "").Replace(typed))
	t.lock(now)
	defer t.mu.Unlock()
	if now.Sub(t.since) >= deviceLife {
		t.wrong, t.since = make(map[string]int), now
	}
	if t.wrong[person] >= maxWrongCodes || len(t.wrong) >= maxGuessers {
		return d, "There were too many wrong codes. Try again in 5 minutes."
	}
	i := t.byCode(typed)
	if i < 0 || t.open[i].decided() || t.open[i].person != "" && t.open[i].person != person {
		t.wrong[person]++
		return d, "No machine waits with this code. Check it, or run writ login again: a code lasts 5 minutes."
	}
	t.open[i].person = person
	return *t.open[i], ""
}

// decide records the person's answer. It returns false if the request is no longer open.
func (t *devices) decide(id, code string, refusal error, now time.Time) bool {
	t.lock(now)
	defer t.mu.Unlock()
	i := t.byID(id)
	if i < 0 || t.open[i].decided() {
		return false
	}
	t.open[i].code, t.open[i].refusal = code, refusal
	return true
}

var errPending = refuse("authorization_pending", "the person has not decided yet")

// poll returns the authorization code, or an error of RFC 8628, section 3.5.
func (t *devices) poll(id string, now time.Time) (code string, err error) {
	t.lock(now)
	defer t.mu.Unlock()
	i := t.byID(id)
	if i < 0 {
		return "", refuse("expired_token", "the code is older than 5 minutes, or the cluster has another leader")
	}
	d := t.open[i]
	pause := now.Sub(d.polled)
	switch d.polled = now; {
	case d.decided():
		return d.code, d.refusal
	case pause < deviceInterval/2:
		return "", refuse("slow_down", "wait longer between two requests")
	}
	return "", errPending
}
