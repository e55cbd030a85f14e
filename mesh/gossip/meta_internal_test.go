package gossip

import (
	"strings"
	"testing"

	"github.com/hashicorp/memberlist"
)

func FuzzParseMeta(f *testing.F) {
	good, err := Meta{Name: "a", Zone: "z", Peer: "[::1]:5001", Cluster: "c", Level: 1}.encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	for _, s := range []string{"", "{}", "null", `{"n":"a"}`, `{"n":"a","p":"h:0"}`, `{"n":"a","p":":1"}`, `{"n":"\u0000","p":"h:1"}`} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := parseMeta(b)
		if err != nil {
			return
		}
		if len(b) > memberlist.MetaMaxSize || m.Name == "" || strings.ContainsAny(m.Name+m.Zone+m.Cluster, "\n\x00") {
			t.Fatalf("accepted %q as %+v", b, m)
		}
		// What one node accepts it may have to say again, unless escaping
		// makes it too long.
		if again, err := m.encode(); err == nil {
			if back, err := parseMeta(again); err != nil || back != m {
				t.Fatalf("%+v came back as %+v, %v", m, back, err)
			}
		}
	})
}

func TestWhichAnnouncementsAreAccepted(t *testing.T) {
	const valid = `{"n":"a","p":"h:1"}`
	longest := valid + strings.Repeat(" ", memberlist.MetaMaxSize-len(valid))
	for announcement, want := range map[string]bool{
		valid:                           true,
		longest:                         true,
		longest + " ":                   false,
		`{"n":"a","p":"h:65535","x":1}`: true,
		`{"n":"a","p":"h:65536"}`:       false,
		`{"n":"a","p":"h:0"}`:           false,
		`{"n":"a","p":"h:a"}`:           false,
		`{"n":"a","p":":1"}`:            false,
		`{"p":"h:1"}`:                   false,
		`{"n":"a\n","p":"h:1"}`:         false,
		`{"n":"a","p":"h:1","z":"\n"}`:  false,
		`{"n":"a","p":"h:1","c":"\n"}`:  false,
		`{"n":"a","p":"h:1","m":"\n"}`:  false,
	} {
		if _, err := parseMeta([]byte(announcement)); (err == nil) != want {
			t.Errorf("%q gives %v, want it accepted: %t", announcement, err, want)
		}
	}
}
