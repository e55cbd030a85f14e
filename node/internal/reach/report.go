package reach

import (
	"crypto/sha256"
	"encoding/base64"
	"slices"
	"strings"
)

// A report is one character of flags, followed by keys of keyLength characters that stand for members
// or zones. Keys are hashes rather than positions in the member list, because a node that is cut off
// has an outdated list. A node without problems has the empty report.
const (
	keyLength = 4   // 24 bits
	flagsBase = '0' // the flags are added to this character

	flagBehind  = 1 // the node has not heard from a leader for Timing.Behind
	flagInverse = 2 // the keys are the zones that the node reaches; it reaches no others
)

// report is what a node has published about its links. The zero value reports no problem.
type report struct {
	isBehind  bool
	isInverse bool
	keys      map[string]bool
}

// memberKeys are the two keys by which a report can name a member.
type memberKeys struct{ member, zone string }

func keysOf(m Member) memberKeys { return memberKeys{hashKey("m" + m.ID), hashKey("z" + m.Zone)} }

func hashKey(s string) string {
	sum := sha256.Sum256([]byte(s))
	return base64.RawURLEncoding.EncodeToString(sum[:3])
}

// isBrokenTo reports whether the report's author cannot connect to the member with these keys.
func (r report) isBrokenTo(k memberKeys) bool {
	return r.isInverse != (r.keys[k.member] || r.keys[k.zone])
}

// parseReport decodes a report. A report with unknown flags, from a later version, is treated as reporting no
// problem.
func parseReport(s string) report {
	if s == "" || s[0] < flagsBase || s[0] > flagsBase+flagBehind+flagInverse || len(s)%keyLength != 1 {
		return report{}
	}
	flags := s[0] - flagsBase
	r := report{isBehind: flags&flagBehind != 0, isInverse: flags&flagInverse != 0, keys: map[string]bool{}}
	for s = s[1:]; s != ""; s = s[keyLength:] {
		r.keys[s[:keyLength]] = true
	}
	return r
}

// encodeReport returns a report of at most maxBytes, for a node that cannot connect to the members in broken
// but can connect to those in reached. It uses the first form that fits: the broken members; the wholly
// broken zones plus the remaining broken members; or the reached zones. If no form fits, it omits links,
// dropping links to voters last.
func encodeReport(broken, reached []Member, isBehind bool, maxBytes int) string {
	if len(broken) == 0 && !isBehind || maxBytes < 1 {
		return ""
	}
	flags := flagsBase
	if isBehind {
		flags += flagBehind
	}
	var reachedZones, members, zonesAndMembers []string
	for _, m := range reached {
		reachedZones = appendUnique(reachedZones, keysOf(m).zone)
	}
	hasPartialZone := false
	for _, m := range votersFirst(broken) {
		k := keysOf(m)
		members = append(members, k.member)
		if slices.Contains(reachedZones, k.zone) {
			zonesAndMembers, hasPartialZone = append(zonesAndMembers, k.member), true
		} else {
			zonesAndMembers = appendUnique(zonesAndMembers, k.zone)
		}
	}
	maxKeys := (maxBytes - 1) / keyLength
	keys := members
	switch {
	case len(members) <= maxKeys:
	case len(zonesAndMembers) > maxKeys && len(reachedZones) <= maxKeys && !hasPartialZone:
		keys, flags = reachedZones, flags+flagInverse
	default:
		keys = zonesAndMembers[:min(len(zonesAndMembers), maxKeys)]
	}
	return string(flags) + strings.Join(keys, "")
}

func appendUnique(keys []string, key string) []string {
	if slices.Contains(keys, key) {
		return keys
	}
	return append(keys, key)
}

// votersFirst returns the voters and then the other members, each in their given order.
func votersFirst(members []Member) []Member {
	voters := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !m.IsVoter })
	return append(voters, slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.IsVoter })...)
}
