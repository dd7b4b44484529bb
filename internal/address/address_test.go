package address

import (
	"net/netip"
	"strings"
	"testing"
)

func TestPublic(t *testing.T) {
	everything := []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}
	for list, want := range map[string][2]bool{
		"140.82.112.3 2606:50c0::1 64:ff9b::8c52:7003": {true, true},
		"0.0.0.0 127.0.0.1 10.1.2.3 172.31.0.1 192.168.0.1 100.64.0.1 255.255.255.255 :: ::1 ::ffff:10.0.0.1 ::10.0.0.1 fd00::1 64:ff9b::a00:1 2002:a00:1::": {false, true},
		"169.254.169.254 ::ffff:169.254.169.254 100.100.100.200 168.63.129.16 fd00:ec2::254 fe80::1%eth0":                                                    {false, false},
	} {
		for text := range strings.FieldsSeq(list) {
			if a := netip.MustParseAddr(text); [2]bool{Public(a), Public(a, everything...)} != want {
				t.Errorf("%s: want %v alone and in a named network", text, want)
			}
		}
	}
	if p := netip.MustParsePrefix("169.254.169.254/32"); !Public(p.Addr(), p) {
		t.Error("an address that is named by itself is refused")
	}
}
