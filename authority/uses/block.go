package uses

import (
	"encoding/binary"
	"hash/crc32"
	"math"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/writ-dev/writ/authority/api"
)

// A file is a sequence of blocks. Numbers are big-endian.
//
//	length of the block 4, CRC-32 of the rest 4, earliest and latest time in Unix ms 8 each,
//	number of marks 2, marks 2 each, rows compressed with zstd
type block []byte

const (
	blockHead = 26
	// blockRows is the most rows in a block, and in a message to a keeper. They fit into maxPlain bytes.
	blockRows = 512
	maxPlain  = 2 << 20
)

// mark is a short hash of a subject, a token or a grant. A query skips the files and blocks that
// lack its marks.
type mark uint16

const allMarks = 1 << 14

// markOf is FNV-1a, folded.
func markOf[T string | []byte](name T) mark {
	h := uint32(2166136261)
	for i := range len(name) {
		h = (h ^ uint32(name[i])) * 16777619
	}
	return mark((h ^ h>>16) % allMarks)
}

type marks [allMarks / 64]uint64

func (s *marks) add(m mark)      { s[m/64] |= 1 << (m % 64) }
func (s *marks) has(m mark) bool { return s[m/64]>>(m%64)&1 != 0 }

func (s *marks) overlap(other *marks) bool {
	for i := range s {
		if s[i]&other[i] != 0 {
			return true
		}
	}
	return false
}

// codec compresses blocks. It takes its memory at the first use.
type codec struct {
	encoder *zstd.Encoder
	decoder *zstd.Decoder
}

func newCodec() (c codec) {
	// These calls fail only for invalid options.
	c.encoder, _ = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(256<<10), zstd.WithEncoderCRC(false))
	c.decoder, _ = zstd.NewReader(nil, zstd.WithDecoderConcurrency(scansAtOnce), zstd.WithDecoderMaxMemory(maxPlain))
	return c
}

func (c codec) newBlock(rows []*api.Use) block {
	var seen marks
	be, b, plain := binary.BigEndian, make([]byte, blockHead, 256+32*len(rows)), make([]byte, 0, 320*len(rows))
	first, last := int64(math.MaxInt64), int64(0)
	for _, u := range rows {
		first, last, plain = min(first, u.Time.UnixMilli()), max(last, u.Time.UnixMilli()), appendRow(plain, u)
		for _, m := range [...]mark{markOf(u.Subject), markOf(u.Token[:]), markOf(u.Grant[:])} {
			if !seen.has(m) {
				seen.add(m)
				b = be.AppendUint16(b, uint16(m))
			}
		}
	}
	be.PutUint64(b[8:], uint64(first))
	be.PutUint64(b[16:], uint64(last))
	be.PutUint16(b[24:], uint16((len(b)-blockHead)/2))
	b = c.encoder.EncodeAll(plain, b)
	be.PutUint32(b, uint32(len(b)))
	be.PutUint32(b[4:], crc32.ChecksumIEEE(b[8:]))
	return b
}

// blocksOf returns the intact blocks of a file. whole is false if the file has other bytes too.
func blocksOf(file []byte) (all []block, whole bool) {
	whole = true
	for len(file) >= blockHead {
		n := int64(binary.BigEndian.Uint32(file))
		if n < blockHead || n > int64(len(file)) {
			break
		}
		if b := block(file[:n]); crc32.ChecksumIEEE(b[8:]) == binary.BigEndian.Uint32(b[4:]) && b.rowsAt() <= len(b) {
			all = append(all, b)
		} else {
			whole = false
		}
		file = file[n:]
	}
	return all, whole && len(file) == 0
}

// period is a range of Unix milliseconds, with both ends.
type period struct{ first, last int64 }

func (p period) overlaps(o period) bool { return p.first <= o.last && o.first <= p.last }
func (p period) with(o period) period   { return period{min(p.first, o.first), max(p.last, o.last)} }

func (b block) period() period {
	return period{int64(binary.BigEndian.Uint64(b[8:])), int64(binary.BigEndian.Uint64(b[16:]))}
}

func (b block) rowsAt() int { return blockHead + 2*int(binary.BigEndian.Uint16(b[24:])) }

func (b block) marks(yield func(mark) bool) {
	for two := range slices.Chunk(b[blockHead:b.rowsAt()], 2) {
		if !yield(mark(binary.BigEndian.Uint16(two) % allMarks)) {
			return
		}
	}
}

// mayHave reports whether the block has one of the marks. Every block has one of nil.
func (b block) mayHave(wanted *marks) bool {
	for m := range b.marks {
		if wanted == nil || wanted.has(m) {
			return true
		}
	}
	return false
}

func (c codec) each(b block, f func(*api.Use, []byte)) error {
	plain, err := c.decoder.DecodeAll(b[b.rowsAt():], nil)
	if err != nil {
		return errDamaged
	}
	return eachRow(plain, f)
}
