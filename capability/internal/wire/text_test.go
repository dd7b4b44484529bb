package wire

import (
	"bytes"
	"encoding/base64"
	"testing"
)

// TestEveryByteAtEveryPlace compares DecodeText with encoding/base64. Only the spelling that
// AppendText writes may pass.
func TestEveryByteAtEveryPlace(t *testing.T) {
	for size := range 24 {
		good := AppendText(nil, bytes.Repeat([]byte{0xa5}, size))
		for at := len(TextPrefix); at < len(good); at++ {
			text := bytes.Clone(good)
			for c := range 256 {
				text[at] = byte(c)
				want, err := base64.RawURLEncoding.AppendDecode(nil, text[len(TextPrefix):])
				valid := err == nil && bytes.Equal(AppendText(nil, want), text)
				if got, fault := DecodeText(nil, string(text)); (fault == "") != valid || valid && !bytes.Equal(got, want) {
					t.Fatalf("%q: got %x, fault %q; want %x, valid %v", text, got, fault, want, valid)
				}
			}
		}
	}
}
