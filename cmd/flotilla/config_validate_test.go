package main

import (
	"strings"
	"testing"
)

// TestValidateFindsMistakes: settings that would be skipped, or could not work, are errors.
func TestValidateFindsMistakes(t *testing.T) {
	l := newLaptop(t, build(t))
	const good = "settings are valid"
	for line, want := range map[string]string{
		"FLOTILLA_ADVERTISE=127.0.0.1:5001": "without a port",
		"FLOTILLA_ADVERTISE=[::1]:5001":     "without a port",
		"FLOTILLA_ADVERTISE=::1":            good,
		"FLOTILLA_LISTEN=127.0.0.1:5001":    "--listen and --peer-listen",
		"FLOTILLA_WEIGHT=-1":                good,
		"export FLOTILLA_ZONE=a":            "without export",
		"FLOTILA_JOIN=127.0.0.1:5002":       "did you mean FLOTILLA_JOIN?",
		"FLOTILLA_DATA=/srv/f # big disk":   "line 1: the comment",
		`FLOTILLA_DATA="/srv/disk #2"`:      good,
		"\xff\xfeA\x00=\x001\x00":           "is UTF-16",
		"\uFEFFFLOTILLA_ZONE=a":             "byte-order mark",
		"\uFEFF# zone\r\nFLOTILLA_ZONE=a":   good,
		"FLOTILLA_ZONE=a\n# f\xfcr":         "line 2 is not UTF-8",
		"NO_PROXY=localhost":                good,
	} {
		if out, err := l.run("", "config", "validate", l.save("a.env", line)); (err == nil) != (want == good) || !strings.Contains(out, want) {
			t.Errorf("%s: %v: %s", line, err, out)
		}
	}
}

// TestAdvertiseWithPort: the node starts, and others can join it.
func TestAdvertiseWithPort(t *testing.T) {
	gossip := freePort(t)
	r := newRegistry(t, "--name", "first", "--gossip-listen", gossip, "--advertise", freePort(t))
	newRegistry(t, "--name", "second", "--join", gossip, "--secret-file", r.secret).ok("status", "first", "second")
}
