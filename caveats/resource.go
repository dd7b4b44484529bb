package caveats

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Limits of a resource in text form.
const (
	// maxResource is the longest resource in bytes, escaped or not.
	maxResource = 4096
	// maxSegments is the largest number of segments in a resource.
	maxSegments = 64
)

// checkResource judges "PATTERN…" against a request's segments.
func checkResource(w *words, segments []string) verdict { return checkPatterns(w, segments, false) }

// checkPatterns is checkResource. If whole is set, the segments are a pattern, and one of the
// caveat's patterns must match everything that it matches.
func checkPatterns(w *words, segments []string, whole bool) verdict {
	result, n := denied, 0
	for {
		x, ok := w.next()
		if !ok {
			break
		}
		n++
		switch r := matchPattern(x, segments, whole); r {
		case unreadable:
			return unreadable
		case held:
			result = held
		}
	}
	if n == 0 || !w.done() {
		return unreadable
	}
	return result
}

// The effect of a byte on a pattern's segment.
const (
	isName  = 1 << iota // the segment is not made of dots alone
	isStar              // a star, which must be alone
	isSlow              // an escape or a multi-byte character: needs the slow check
	isFatal             // never in a segment
	isSlash             // ends the segment
)

var patternBytes = func() (t [256]uint8) {
	for c := range t {
		switch {
		case c == '/':
			t[c] = isSlash
		case c == '*':
			t[c] = isStar | isName
		case c == '\\' || c == ' ' || c >= utf8.RuneSelf:
			t[c] = isSlow | isName
		case c == '%' || c == ';' || c == '?' || c == '#' || c < ' ' || c == 0x7f:
			t[c] = isFatal
		case c != '.':
			t[c] = isName
		}
	}
	return t
}()

// matchPattern matches one pattern. It always parses the whole pattern. For whole, see
// checkPatterns.
func matchPattern(x word, segments []string, whole bool) verdict {
	matches, at := true, 0
	for rest := x.text; ; at++ {
		end, seen := 0, uint8(0)
		for end < len(rest) && seen < isSlash {
			seen |= patternBytes[rest[end]]
			end++
		}
		more := seen >= isSlash
		if more {
			end--
		}
		p := word{text: rest[:end], escaped: x.escaped}
		switch {
		case seen&isStar != 0:
			switch string(p.text) {
			case "**":
				if more {
					return unreadable // only at the end
				}
				return verdictOf(matches && at < len(segments) && (allValid(segments[at:]) || whole && validPatterns(segments[at:])))
			case "*":
				matches = matches && at < len(segments) && (validSegment(segments[at]) || whole && segments[at] == "*")
			default:
				return unreadable
			}
		case seen&isFatal != 0, seen&isName == 0 && end <= 2, seen&isSlow != 0 && !validPattern(p):
			return unreadable
		default:
			matches = matches && at < len(segments) && p.is(segments[at])
		}
		if !more {
			return verdictOf(matches && at+1 == len(segments))
		}
		rest = rest[end+1:]
	}
}

// validPattern reports whether a pattern's segment with escapes or multi-byte characters names
// one valid segment. An escaped quote can be valid; an escaped backslash counts as a backslash.
func validPattern(p word) bool {
	if p.escaped {
		return validSegment(string(p.value()))
	}
	return validSegment(view(p.text))
}

func allValid(segments []string) bool {
	for _, s := range segments {
		if !validSegment(s) {
			return false
		}
	}
	return true
}

// validPatterns reports whether the segments can end a pattern.
func validPatterns(segments []string) bool {
	for i, s := range segments {
		if s != "*" && (s != "**" || i != len(segments)-1) && !validSegment(s) {
			return false
		}
	}
	return true
}

// unseen are the characters that some parsers drop or treat as a space.
var unseen = []*unicode.RangeTable{
	unicode.Z, unicode.Cf, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point,
}

// validSegment reports whether s can be a segment. It refuses:
//
//   - an empty segment, and dots that lead to another directory (some systems drop spaces around them);
//   - invalid UTF-8;
//   - characters that a later parser could treat as a separator, an escape, the end of a path or the
//     parameters of a segment (a servlet container reads "..;" as "..");
//   - a star: a service that narrows a token to the requested resource would otherwise pass on a pattern;
//   - characters with one of these as their NFKC form (Unicode Standard Annex #15), because some parsers
//     normalize.
func validSegment(s string) bool {
	if s == "" {
		return false
	}
	dots := 0 // dots at the start of the segment; -1 once it has another character
	for i := 0; i < len(s); {
		c := s[i]
		if c >= utf8.RuneSelf {
			r, n := utf8.DecodeRuneInString(s[i:])
			if n < 2 || r <= 0x9f {
				return false
			}
			switch r {
			case '\uff0f', '\uff3c', '\ufe68', '\uff05', '\ufe6a', // full-width and small / \ \ % %
				'\u2100', '\u2101', '\u2105', '\u2106', // a/c a/s c/o c/u
				'\u037e', '\ufe14', '\ufe54', '\uff1b', // ;
				'\ufe16', '\ufe56', '\uff1f', '\u2047', '\u2048', '\u2049', // ? ? ? ?? ?! !?
				'\ufe5f', '\uff03', // #
				'\ufe61', '\uff0a': // *
				return false
			case '\u2024', '\ufe52', '\uff0e', '\u2025', '\ufe30': // . . . .. ..
			default:
				if dots >= 0 && !unicode.In(r, unseen...) {
					dots = -1
				}
			}
			i += n
		} else {
			switch {
			case patternBytes[c]&(isFatal|isSlash|isStar) != 0 || c == '\\':
				return false
			case c != '.' && c != ' ':
				dots = -1
			}
			i++
		}
		if dots >= 0 {
			dots++
		}
	}
	// Three or more ASCII dots are an ordinary name. Other characters that look like dots are
	// not.
	return dots < 0 || dots > 2 && strings.Trim(s, ".") == ""
}

// SplitResource splits a resource in text form, such as "files/q3", into its segments. It
// refuses text that no caveat could match: a leading, doubled or trailing slash, and every
// invalid segment (see the package documentation). Errors: ErrResource.
func SplitResource(path string) ([]string, error) {
	return splitSegments(nil, path, func(s string) (string, bool) { return s, true })
}

// SplitURLPath splits the escaped path of a URL into decoded segments. The path is written like
// "/files/q%20three", as in the request line or from url.URL.EscapedPath. SplitURLPath splits
// first and decodes each segment once, so %2F never separates.
//
// After decoding, it refuses the same segments as SplitResource. It also refuses an escape that
// no client needs (%66 for f), because two parsers could read two different paths. The root,
// "/", has no segments and is refused. Errors: ErrResource.
func SplitURLPath(escaped string) ([]string, error) {
	return splitURLPath(make([]string, 0, 8), escaped) // inlined, so the slice can be on the caller's stack
}

func splitURLPath(segments []string, escaped string) ([]string, error) {
	path, ok := strings.CutPrefix(escaped, "/")
	if !ok {
		return nil, badResource("the path does not begin with a slash", escaped)
	}
	return splitSegments(segments, path, unescape)
}

func splitSegments(segments []string, path string, decode func(string) (string, bool)) ([]string, error) {
	if len(path) > maxResource {
		return nil, fmt.Errorf("%w: %d bytes are more than %d", ErrResource, len(path), maxResource)
	}
	n := 1 + strings.Count(path, "/")
	if n > maxSegments {
		return nil, fmt.Errorf("%w: %d segments are more than %d", ErrResource, n, maxSegments)
	}
	if n > cap(segments) {
		segments = make([]string, 0, n)
	}
	for raw := range strings.SplitSeq(path, "/") {
		s, ok := decode(raw)
		switch {
		case !ok:
			return nil, badResource("bad or needless percent-encoding", raw)
		case s == "":
			return nil, badResource("empty segment: a leading, doubled or trailing slash", path)
		case !validSegment(s):
			return nil, badResource("segment that nothing may match", raw)
		}
		segments = append(segments, s)
	}
	return segments, nil
}

func badResource(why, what string) error {
	return fmt.Errorf("%w: %s: %s", ErrResource, why, quoted(what))
}

// unescape decodes the percent-encoding (RFC 3986 section 2.1) of a segment. It refuses
// characters that are not allowed in a path, and escapes of unreserved characters.
func unescape(s string) (string, bool) {
	if strings.IndexByte(s, '%') < 0 {
		return s, isPath(s)
	}
	b := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		if s[i] != '%' {
			b = append(b, s[i])
			continue
		}
		if i+2 >= len(s) {
			return "", false
		}
		hi, lo := unhex(s[i+1]), unhex(s[i+2])
		if hi > 15 || lo > 15 || isUnreserved(hi<<4|lo) {
			return "", false
		}
		b = append(b, hi<<4|lo)
		i += 2
	}
	return string(b), isPath(s)
}

// isPath reports whether s is visible ASCII without the characters that end a path.
func isPath(s string) bool {
	for i := range len(s) {
		if s[i] <= ' ' || s[i] > '~' || s[i] == '?' || s[i] == '#' {
			return false
		}
	}
	return true
}

func isUnreserved(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' ||
		c == '-' || c == '.' || c == '_' || c == '~'
}

func unhex(c byte) byte {
	switch {
	case '0' <= c && c <= '9':
		return c - '0'
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10
	case 'A' <= c && c <= 'F':
		return c - 'A' + 10
	}
	return 0xff
}
