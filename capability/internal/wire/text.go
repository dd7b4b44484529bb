package wire

import (
	"encoding/base64"
	"encoding/binary"
)

// sextet maps a base64url digit (RFC 4648 section 5) to its value, and other bytes to
// 0xff.
var sextet = func() (t [256]byte) {
	for i := range t {
		t[i] = 0xff
	}
	for i, c := range []byte("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_") {
		t[c] = byte(i)
	}
	return t
}()

// shifted has the bits of each digit at each of the four places in a group of 24 bits. Other
// bytes set bits above these.
var shifted = func() (t [4][256]uint32) {
	for place := range t {
		for c, v := range sextet {
			t[place][c] = uint32(v)<<(18-6*place) | uint32(v>>7)<<31
		}
	}
	return t
}()

// AppendText appends the text form of a token set.
func AppendText(dst, set []byte) []byte {
	dst = append(dst, TextPrefix...)
	return base64.RawURLEncoding.AppendEncode(dst, set)
}

// DecodeText decodes text and appends the result. It is stricter than encoding/base64,
// so that a token has only one spelling: no line breaks, no padding, and no set bits
// after the last byte. Errors: Malformed, TooLarge, or "".
func DecodeText(dst []byte, text string) ([]byte, Fault) {
	if len(text) > MaxTextSize {
		return dst, TooLarge
	}
	if len(text) < len(TextPrefix) || text[:len(TextPrefix)] != TextPrefix {
		return dst, Malformed
	}
	text = text[len(TextPrefix):]
	n := len(text) * 6 / 8
	if len(text)%4 == 1 || len(dst)+n > MaxTokenSize {
		if len(dst)+n > MaxTokenSize {
			return dst, TooLarge
		}
		return dst, Malformed
	}
	start := len(dst)
	dst = grow(dst, n)
	out := dst[start:]
	var all uint32
	for len(text) > 8 && len(out) >= 8 {
		a, b := group(text), group(text[4:])
		all |= a | b
		binary.BigEndian.PutUint64(out, uint64(a)<<40|uint64(b)<<16)
		text, out = text[8:], out[6:]
	}
	for ; len(text) >= 4; text, out = text[4:], out[3:] {
		a := group(text)
		all |= a
		out[0], out[1], out[2] = byte(a>>16), byte(a>>8), byte(a)
	}
	bad := byte(all >> 24)
	switch len(text) {
	case 2:
		a, b := sextet[text[0]], sextet[text[1]]
		if bad |= a | b; b&0x0f != 0 {
			bad = 0xff
		}
		out[0] = a<<2 | b>>4
	case 3:
		a, b, c := sextet[text[0]], sextet[text[1]], sextet[text[2]]
		if bad |= a | b | c; c&0x03 != 0 {
			bad = 0xff
		}
		out[0], out[1] = a<<2|b>>4, b<<4|c>>2
	}
	if bad&0x80 != 0 {
		return dst[:start], Malformed
	}
	return dst, ""
}

// group decodes the first four digits of text. The top bit is set if one of them is no digit.
func group(text string) uint32 {
	return shifted[0][text[0]] | shifted[1][text[1]] | shifted[2][text[2]] | shifted[3][text[3]]
}

// grow returns b extended by n bytes of undefined content.
func grow(b []byte, n int) []byte {
	if cap(b)-len(b) >= n {
		return b[:len(b)+n]
	}
	return append(b, make([]byte, n)...)
}

// Unhex returns the value of a lower-case hexadecimal digit, or 0xff.
func Unhex(c byte) byte {
	switch {
	case '0' <= c && c <= '9':
		return c - '0'
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10
	}
	return 0xff
}
