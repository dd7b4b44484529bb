package state

import (
	"errors"
	"math"
	"slices"
	"unicode/utf8"

	"github.com/writ-dev/writ/capability"
)

// Headers, issues and token records are nearly all the data that a busy cluster writes and
// reads, on every node. This file encodes and decodes them by hand, in 0.26 to 0.31 of the time
// that reflection takes (BenchmarkByHand). It writes the same bytes as the encoder of codec.go,
// and accepts exactly the bytes that decodeStrict accepts there. TestByHand and FuzzByHand
// compare the two.

// byHand is a type with a hand-written encoding in this file.
type byHand interface {
	appendTo(b []byte) []byte
	readFrom(r *reader)
}

// Major types of CBOR (RFC 8949 section 3.1), in the upper three bits.
const (
	cborUint  = 0 << 5
	cborNeg   = 1 << 5
	cborBytes = 2 << 5
	cborText  = 3 << 5
	cborArray = 4 << 5
	cborMap   = 5 << 5
	cborNull  = 0xf6
)

// appendHead appends a major type and its argument, in the fewest bytes.
func appendHead(b []byte, major byte, n uint64) []byte {
	switch {
	case n < 24:
		return append(b, major|byte(n))
	case n <= math.MaxUint8:
		return append(b, major|24, byte(n))
	case n <= math.MaxUint16:
		return append(b, major|25, byte(n>>8), byte(n))
	case n <= math.MaxUint32:
		return append(b, major|26, byte(n>>24), byte(n>>16), byte(n>>8), byte(n))
	}
	return append(b, major|27, byte(n>>56), byte(n>>48), byte(n>>40), byte(n>>32), byte(n>>24), byte(n>>16), byte(n>>8), byte(n))
}

// members writes a struct as a map from its fields' numbers, in order.
type members struct {
	b  []byte
	at int // position of the map's head
}

func openMap(b []byte) members { return members{append(b, cborMap), len(b)} }

// key appends a field's number, and counts the field.
func (m *members) key(number byte) {
	switch m.b[m.at] {
	case cborMap | 24: // the count is in the next byte
		m.b[m.at+1]++
	case cborMap | 23:
		m.b = slices.Insert(m.b, m.at+1, 24)
		fallthrough
	default:
		m.b[m.at]++
	}
	m.b = appendHead(m.b, cborUint, uint64(number))
}

func (m *members) uint(number byte, v uint64) {
	m.key(number)
	m.b = appendHead(m.b, cborUint, v)
}

func (m *members) int(number byte, v int64) {
	m.key(number)
	if v < 0 {
		m.b = appendHead(m.b, cborNeg, uint64(^v))
	} else {
		m.b = appendHead(m.b, cborUint, uint64(v))
	}
}

func (m *members) text(number byte, v string) {
	m.key(number)
	m.b = append(appendHead(m.b, cborText, uint64(len(v))), v...)
}

func (m *members) bytes(number byte, v []byte) {
	m.key(number)
	if v == nil {
		m.b = append(m.b, cborNull)
		return
	}
	m.b = append(appendHead(m.b, cborBytes, uint64(len(v))), v...)
}

func (m *members) texts(number byte, list []string) {
	m.key(number)
	m.b = appendHead(m.b, cborArray, uint64(len(list)))
	for _, v := range list {
		m.b = append(appendHead(m.b, cborText, uint64(len(v))), v...)
	}
}

func (m *members) branches(number byte, list []capability.BranchID) {
	m.key(number)
	if list == nil {
		m.b = append(m.b, cborNull)
		return
	}
	m.b = appendHead(m.b, cborArray, uint64(len(list)))
	for i := range list {
		m.b = append(appendHead(m.b, cborBytes, uint64(len(list[i]))), list[i][:]...)
	}
}

// maxElements bounds the length of an array, like the decoder of codec.go.
const maxElements = 128 << 10

var errNotOurs = errors.New("not as this version would write it")

// reader reads the data that members writes. After the first failure it reads nothing more.
type reader struct {
	b   []byte // remaining data
	err error
}

func (r *reader) fail() { r.b, r.err = nil, errNotOurs }

// head reads the argument of a major type. It must be encoded in the fewest bytes.
func (r *reader) head(major byte) uint64 {
	if len(r.b) == 0 || r.b[0]&0xe0 != major {
		r.fail()
		return 0
	}
	n := uint64(r.b[0] & 0x1f)
	if n < 24 {
		r.b = r.b[1:]
		return n
	}
	if n > 27 {
		r.fail()
		return 0
	}
	size := 1 << (n - 24)
	if len(r.b) < 1+size {
		r.fail()
		return 0
	}
	n = 0
	for _, c := range r.b[1 : 1+size] {
		n = n<<8 | uint64(c)
	}
	least := uint64(24)
	if size > 1 {
		least = 1 << (8 * size / 2)
	}
	if n < least {
		r.fail()
		return 0
	}
	r.b = r.b[1+size:]
	return n
}

func (r *reader) uint(most uint64) uint64 {
	n := r.head(cborUint)
	if n > most {
		r.fail()
		return 0
	}
	return n
}

func (r *reader) int() int64 {
	negative := len(r.b) > 0 && r.b[0]&0xe0 == cborNeg
	major := byte(cborUint)
	if negative {
		major = cborNeg
	}
	n := r.head(major)
	if n > math.MaxInt64 {
		r.fail()
		return 0
	}
	if negative {
		return ^int64(n)
	}
	return int64(n)
}

// cut reads the content of a string.
func (r *reader) cut(major byte) []byte {
	n := r.head(major)
	if n > uint64(len(r.b)) {
		r.fail()
		return nil
	}
	v := r.b[:n]
	r.b = r.b[n:]
	return v
}

func (r *reader) text() string {
	v := r.cut(cborText)
	if !utf8.Valid(v) {
		r.fail()
		return ""
	}
	return string(v)
}

// bytes reads a byte string, or null for none.
func (r *reader) bytes() []byte {
	if r.null() {
		return nil
	}
	v := r.cut(cborBytes)
	if r.err != nil {
		return nil
	}
	return append(make([]byte, 0, len(v)), v...)
}

func (r *reader) null() bool {
	if len(r.b) == 0 || r.b[0] != cborNull {
		return false
	}
	r.b = r.b[1:]
	return true
}

// array reads a byte string of a fixed length.
func (r *reader) array(into []byte) {
	if v := r.cut(cborBytes); len(v) == len(into) {
		copy(into, v)
	} else {
		r.fail()
	}
}

// count reads the length of an array.
func (r *reader) count() int {
	n := r.head(cborArray)
	if n > maxElements || n > uint64(len(r.b)) { // each element takes at least one byte
		r.fail()
		return 0
	}
	return int(n)
}

func (r *reader) texts() []string {
	list := make([]string, r.count())
	for i := range list {
		list[i] = r.text()
	}
	return list
}

func (r *reader) branches() []capability.BranchID {
	if r.null() {
		return nil
	}
	list := make([]capability.BranchID, r.count())
	for i := range list {
		r.array(list[i][:])
	}
	return list
}

// fields reads the map of a struct.
type fields struct {
	*reader
	left uint64 // remaining fields
}

func (r *reader) openMap() fields { return fields{r, r.head(cborMap)} }

// has reports whether the next field has this number, and if so reads the number.
func (f *fields) has(number byte) bool {
	size := 1
	if number >= 24 {
		size = 2
	}
	if f.left == 0 || len(f.b) < size || f.b[0] != min(number, 24) || f.b[size-1] != number {
		return false
	}
	f.left--
	f.b = f.b[size:]
	return true
}

// must is like has, for a field that is always written.
func (f *fields) must(number byte) {
	if !f.has(number) {
		f.fail()
	}
}

// some fails if an optional field was written with an empty value.
func (f *fields) some(is bool) {
	if !is {
		f.fail()
	}
}

// close fails if a field is left: one that is unknown, duplicate or out of order.
func (f *fields) close() {
	if f.left != 0 {
		f.fail()
	}
}

func (h *Header) appendTo(b []byte) []byte {
	m := openMap(b)
	m.uint(1, uint64(h.Kind))
	m.int(2, h.Stamp)
	m.key(3)
	m.b = h.Actor.appendTo(m.b)
	if h.Request != (capability.TokenID{}) {
		m.bytes(4, h.Request[:])
	}
	if h.Body != (Digest{}) {
		m.bytes(5, h.Body[:])
	}
	if h.Ahead != 0 {
		m.int(6, h.Ahead)
	}
	return m.b
}

func (h *Header) readFrom(r *reader) {
	f := r.openMap()
	f.must(1)
	h.Kind = Kind(r.uint(math.MaxUint16))
	f.must(2)
	h.Stamp = r.int()
	f.must(3)
	h.Actor.readFrom(r)
	if f.has(4) {
		r.array(h.Request[:])
		f.some(h.Request != capability.TokenID{})
	}
	if f.has(5) {
		r.array(h.Body[:])
		f.some(h.Body != Digest{})
	}
	if f.has(6) {
		h.Ahead = r.int()
		f.some(h.Ahead != 0)
	}
	f.close()
}

func (a *Actor) appendTo(b []byte) []byte {
	m := openMap(b)
	m.text(1, a.Name)
	if a.Token != (capability.TokenID{}) {
		m.bytes(2, a.Token[:])
	}
	if len(a.Branches) != 0 {
		m.branches(3, a.Branches)
	}
	if a.Audience != "" {
		m.text(4, a.Audience)
	}
	if len(a.Needs) != 0 {
		m.texts(5, a.Needs)
	}
	return m.b
}

func (a *Actor) readFrom(r *reader) {
	f := r.openMap()
	f.must(1)
	a.Name = r.text()
	if f.has(2) {
		r.array(a.Token[:])
		f.some(a.Token != capability.TokenID{})
	}
	if f.has(3) {
		a.Branches = r.branches()
		f.some(len(a.Branches) != 0)
	}
	if f.has(4) {
		a.Audience = r.text()
		f.some(a.Audience != "")
	}
	if f.has(5) {
		a.Needs = r.texts()
		f.some(len(a.Needs) != 0)
	}
	f.close()
}

func (i *Issue) appendTo(b []byte) []byte {
	m := openMap(b)
	m.key(1)
	m.b = i.Record.appendTo(m.b)
	if len(i.Caveats) != 0 {
		m.texts(2, i.Caveats)
	}
	return m.b
}

func (i *Issue) readFrom(r *reader) {
	f := r.openMap()
	f.must(1)
	i.Record.readFrom(r)
	if f.has(2) {
		i.Caveats = r.texts()
		f.some(len(i.Caveats) != 0)
	}
	f.close()
}

func (t *TokenRecord) appendTo(b []byte) []byte {
	m := openMap(b)
	m.bytes(1, t.ID[:])
	m.text(2, t.Audience)
	m.text(3, t.Subject)
	m.text(4, t.Owner)
	m.text(5, t.Purpose)
	if t.Auditor != "" {
		m.text(6, t.Auditor)
	}
	if len(t.Agent) != 0 {
		m.bytes(7, t.Agent)
	}
	m.int(8, t.NotAfter)
	m.uint(9, uint64(t.Epoch))
	m.uint(10, uint64(t.Generation))
	m.bytes(11, t.Unsigned)
	m.bytes(12, t.Tail[:])
	if t.Parent != nil {
		m.key(13)
		m.b = t.Parent.appendTo(m.b)
	}
	if len(t.Actors) != 0 {
		m.texts(14, t.Actors)
	}
	if len(t.Holders) != 0 {
		m.texts(15, t.Holders)
	}
	if t.IssuedBy != "" {
		m.text(16, t.IssuedBy)
	}
	if t.Request != (capability.TokenID{}) {
		m.bytes(17, t.Request[:])
	}
	if t.Body != (Digest{}) {
		m.bytes(18, t.Body[:])
	}
	if t.Index != 0 {
		m.uint(19, t.Index)
	}
	if len(t.Devices) != 0 {
		m.texts(20, t.Devices)
	}
	if len(t.Budgets) != 0 {
		m.key(21)
		m.b = appendHead(m.b, cborArray, uint64(len(t.Budgets)))
		for i := range t.Budgets {
			m.b = t.Budgets[i].appendTo(m.b)
		}
	}
	if len(t.Grant) != 0 {
		m.bytes(22, t.Grant)
	}
	if t.Address != "" {
		m.text(23, t.Address)
	}
	if len(t.Admission) != 0 {
		m.bytes(24, t.Admission)
	}
	if len(t.Agents) != 0 {
		m.texts(25, t.Agents)
	}
	if t.Source != (capability.TokenID{}) {
		m.bytes(26, t.Source[:])
	}
	if t.Refreshes != (capability.TokenID{}) {
		m.bytes(30, t.Refreshes[:])
	}
	if len(t.Decision) != 0 {
		m.bytes(34, t.Decision)
	}
	if len(t.Approvals) != 0 {
		m.texts(37, t.Approvals)
	}
	if t.IssuerPerson != "" {
		m.text(38, t.IssuerPerson)
	}
	if t.Issuer != "" {
		m.text(44, t.Issuer)
	}
	if t.Line != "" {
		m.text(50, t.Line)
	}
	if t.Slowed != 0 {
		m.uint(51, t.Slowed)
	}
	return m.b
}

func (t *TokenRecord) readFrom(r *reader) {
	f := r.openMap()
	f.must(1)
	r.array(t.ID[:])
	f.must(2)
	t.Audience = r.text()
	f.must(3)
	t.Subject = r.text()
	f.must(4)
	t.Owner = r.text()
	f.must(5)
	t.Purpose = r.text()
	if f.has(6) {
		t.Auditor = r.text()
		f.some(t.Auditor != "")
	}
	if f.has(7) {
		t.Agent = r.bytes()
		f.some(len(t.Agent) != 0)
	}
	f.must(8)
	t.NotAfter = r.int()
	f.must(9)
	t.Epoch = uint32(r.uint(math.MaxUint32))
	f.must(10)
	t.Generation = uint32(r.uint(math.MaxUint32))
	f.must(11)
	t.Unsigned = r.bytes()
	f.must(12)
	r.array(t.Tail[:])
	if f.has(13) {
		t.Parent = new(Parent)
		t.Parent.readFrom(r)
	}
	if f.has(14) {
		t.Actors = r.texts()
		f.some(len(t.Actors) != 0)
	}
	if f.has(15) {
		t.Holders = r.texts()
		f.some(len(t.Holders) != 0)
	}
	if f.has(16) {
		t.IssuedBy = r.text()
		f.some(t.IssuedBy != "")
	}
	if f.has(17) {
		r.array(t.Request[:])
		f.some(t.Request != capability.TokenID{})
	}
	if f.has(18) {
		r.array(t.Body[:])
		f.some(t.Body != Digest{})
	}
	if f.has(19) {
		t.Index = r.uint(math.MaxUint64)
		f.some(t.Index != 0)
	}
	if f.has(20) {
		t.Devices = r.texts()
		f.some(len(t.Devices) != 0)
	}
	if f.has(21) {
		t.Budgets = make([]OwnedBudget, r.count())
		for i := range t.Budgets {
			t.Budgets[i].readFrom(r)
		}
		f.some(len(t.Budgets) != 0)
	}
	if f.has(22) {
		t.Grant = r.bytes()
		f.some(len(t.Grant) != 0)
	}
	if f.has(23) {
		t.Address = r.text()
		f.some(t.Address != "")
	}
	if f.has(24) {
		t.Admission = r.bytes()
		f.some(len(t.Admission) != 0)
	}
	if f.has(25) {
		t.Agents = r.texts()
		f.some(len(t.Agents) != 0)
	}
	if f.has(26) {
		r.array(t.Source[:])
		f.some(t.Source != capability.TokenID{})
	}
	if f.has(30) {
		r.array(t.Refreshes[:])
		f.some(t.Refreshes != capability.TokenID{})
	}
	if f.has(34) {
		t.Decision = r.bytes()
		f.some(len(t.Decision) != 0)
	}
	if f.has(37) {
		t.Approvals = r.texts()
		f.some(len(t.Approvals) != 0)
	}
	if f.has(38) {
		t.IssuerPerson = r.text()
		f.some(t.IssuerPerson != "")
	}
	if f.has(44) {
		t.Issuer = r.text()
		f.some(t.Issuer != "")
	}
	if f.has(50) {
		t.Line = r.text()
		f.some(t.Line != "")
	}
	if f.has(51) {
		t.Slowed = r.uint(math.MaxUint64)
		f.some(t.Slowed != 0)
	}
	f.close()
}

func (o *OwnedBudget) appendTo(b []byte) []byte {
	m := openMap(b)
	m.bytes(1, o.Owner[:])
	m.bytes(2, o.Branch[:])
	m.uint(3, o.Limit)
	m.text(4, o.Unit)
	return m.b
}

func (o *OwnedBudget) readFrom(r *reader) {
	f := r.openMap()
	f.must(1)
	r.array(o.Owner[:])
	f.must(2)
	r.array(o.Branch[:])
	f.must(3)
	o.Limit = r.uint(math.MaxUint64)
	f.must(4)
	o.Unit = r.text()
	f.close()
}

func (p *Parent) appendTo(b []byte) []byte {
	m := openMap(b)
	m.bytes(1, p.Token[:])
	m.branches(2, p.Branches)
	if len(p.Holders) != 0 {
		m.texts(3, p.Holders)
	}
	return m.b
}

func (p *Parent) readFrom(r *reader) {
	f := r.openMap()
	f.must(1)
	r.array(p.Token[:])
	f.must(2)
	p.Branches = r.branches()
	if f.has(3) {
		p.Holders = r.texts()
		f.some(len(p.Holders) != 0)
	}
	f.close()
}
