// Package address tells public addresses from internal ones, for programs that connect to a host
// that a caller or DNS chose.
package address

import (
	"net/netip"
	"slices"
	"strings"
)

func prefixes(list string) (all []netip.Prefix) {
	for text := range strings.FieldsSeq(list) {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}

var (
	// special has IANA's special-purpose networks (RFC 6890), and all of IPv6 outside 2000::/3.
	special = prefixes(`0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24
		192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 224.0.0.0/3
		::/3 4000::/2 8000::/1 2001::/23 2001:db8::/32 2002::/16 3fff::/20`)
	// metadata has the addresses at which clouds hand out a machine's credentials.
	metadata = prefixes(`169.254.0.0/16 100.100.100.200/32 168.63.129.16/32 192.0.0.192/32 fd00:ec2::/32 fd20:ce::254/128 fe80::/10`)
	nat64    = netip.MustParsePrefix("64:ff9b::/96") // RFC 6052
)

// Public reports whether an address is public or named. A metadata address must be named by
// itself: a network around it is not enough.
func Public(a netip.Addr, named ...netip.Prefix) bool {
	if a = a.Unmap().WithZone(""); nat64.Contains(a) {
		a = netip.AddrFrom4([4]byte(a.AsSlice()[12:]))
	}
	holds := func(p netip.Prefix) bool { return p.Contains(a) }
	if slices.ContainsFunc(metadata, holds) {
		return slices.Contains(named, netip.PrefixFrom(a, a.BitLen()))
	}
	return a.IsValid() && !slices.ContainsFunc(special, holds) || slices.ContainsFunc(named, holds)
}
