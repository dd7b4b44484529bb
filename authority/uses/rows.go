package uses

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/internal/report"
)

// In files and between nodes, a row is a fixed head and then its texts, each after its length in
// two bytes. Numbers are big-endian. The form is permanent.
//
//	time in Unix ms 8, span 4, count 8, cost 8, flags 1, token 16, grant 16, branch 16, client 16, spent 4
const rowHead = 97

const (
	flagHolder = 1 << iota
	flagProven
	flagClient
	flagLent
	flagUndead
)

var errDamaged = errors.New("uses: damaged rows")

func texts(u *api.Use) [17]*string {
	return [...]*string{&u.Service, &u.Audience, &u.Subject, &u.Agent, &u.Issuer, &u.Line, &u.Owner, &u.Action, &u.Route, &u.Resource,
		&u.Code, &u.Unit, &u.Reference, &u.Before, &u.After, &u.Arguments, &u.ID}
}

func appendRow(b []byte, u *api.Use) []byte {
	var flags byte
	for i, set := range [...]bool{u.Holder, u.Proven, u.Client.IsValid(), u.Lent, u.Undead} {
		if set {
			flags |= 1 << i
		}
	}
	be, client := binary.BigEndian, u.Client.Addr().As16()
	b = be.AppendUint32(be.AppendUint64(b, uint64(u.Time.UnixMilli())), u.SpanMillis)
	b = append(be.AppendUint64(be.AppendUint64(b, u.Count), u.Cost), flags)
	b = append(append(append(append(b, u.Token[:]...), u.Grant[:]...), u.Branch[:]...), client[:]...)
	b = be.AppendUint32(b, u.Spent)
	for _, s := range texts(u) {
		b = append(be.AppendUint16(b, uint16(len(*s))), *s...)
	}
	return b
}

// eachRow calls f with each row of b, and with its encoding. f must not keep u itself. The texts of
// all rows share one copy of b.
func eachRow(b []byte, f func(u *api.Use, encoded []byte)) error {
	var u api.Use
	be, all := binary.BigEndian, string(b)
	for len(b) > 0 {
		if len(b) < rowHead {
			return errDamaged
		}
		u = api.Use{
			Time: time.UnixMilli(int64(be.Uint64(b))).UTC(), SpanMillis: be.Uint32(b[8:]), Count: be.Uint64(b[12:]), Cost: be.Uint64(b[20:]),
			Holder: b[28]&flagHolder != 0, Proven: b[28]&flagProven != 0, Token: [16]byte(b[29:]), Grant: [16]byte(b[45:]), Branch: [16]byte(b[61:]),
			Lent: b[28]&flagLent != 0, Undead: b[28]&flagUndead != 0, Spent: be.Uint32(b[93:]),
		}
		if b[28]&flagClient != 0 {
			u.Client = report.Network(netip.AddrFrom16([16]byte(b[77:])))
		}
		at := rowHead
		for _, s := range texts(&u) {
			if at+2 > len(b) {
				return errDamaged
			}
			end := at + 2 + int(be.Uint16(b[at:]))
			if end > len(b) {
				return errDamaged
			}
			*s, at = all[at+2:end], end
		}
		f(&u, b[:at])
		b, all = b[at:], all[at:]
	}
	return nil
}

func readRows(b []byte) (rows []api.Use, err error) {
	err = eachRow(b, func(u *api.Use, _ []byte) { rows = append(rows, *u) })
	return rows, err
}

func isWrite(u *api.Use) bool { return u.Before != "" || u.After != "" }

// recent is a map that keeps the last 16,384 to 32,768 keys that were used.
type recent[K comparable, V any] struct{ young, old map[K]*V }

const generation = 1 << 14

func (r *recent[K, V]) get(k K) *V {
	v := r.young[k]
	if v == nil {
		if v = r.old[k]; v != nil {
			r.put(k, v)
		}
	}
	return v
}

func (r *recent[K, V]) put(k K, v *V) {
	if r.young == nil || len(r.young) == generation {
		r.young, r.old = make(map[K]*V), r.young
	}
	r.young[k] = v
}
