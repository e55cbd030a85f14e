package reach

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"maps"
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

	// delaysMark begins a key that has one digit for each DelayKind, the number of its steps. No hash has
	// this character, so the key names no member.
	delaysMark = '.'
)

// report has the measurements that a node has published about its links and delays. The zero value reports no problem.
type report struct {
	isBehind  bool
	isInverse bool
	keys      map[string]bool
	delays    Delays
}

// hasSameLinks reports whether the two reports differ at most in their delays.
func (r report) hasSameLinks(o report) bool {
	return r.isBehind == o.isBehind && r.isInverse == o.isInverse && maps.Equal(r.keys, o.keys)
}

// isUrgentAfter reports whether r changes the links of an earlier report, or withdraws a delay for which its author
// may count as slow.
func (r report) isUrgentAfter(earlier report) bool {
	for kind := range delayKinds {
		if earlier.delays[kind] >= minOutlierDelay && r.delays[kind] < minOutlierDelay {
			return true
		}
	}
	return !r.hasSameLinks(earlier)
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
		if s[0] != delaysMark {
			r.keys[s[:keyLength]] = true
			continue
		}
		for kind := range delayKinds {
			r.delays[kind] = delayOfSteps(int(s[1+kind]) - '0')
		}
	}
	return r
}

// appendDelays adds delays to an encoded report, if there are any and the result has at most maxBytes.
func appendDelays(encoded string, delays Delays, maxBytes int) string {
	extended := append([]byte(cmp.Or(encoded, string(flagsBase))), delaysMark)
	for _, d := range delays {
		extended = append(extended, byte('0'+countSteps(d)))
	}
	if delays == (Delays{}) || len(extended) > maxBytes {
		return encoded
	}
	return string(extended)
}

// encodeReport returns a report of at most maxBytes, for a node that cannot connect to the members in broken
// but can connect to those in reached. It uses the first form that fits: the broken members; the wholly
// broken zones plus the remaining broken members; or the reached zones. If no form fits, it omits links,
// dropping links to voters last.
func encodeReport(broken, reached []Member, isBehind bool, maxBytes int) string {
	if (len(broken) == 0 && !isBehind) || maxBytes < 1 {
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
			zonesAndMembers = append(zonesAndMembers, k.member)
			hasPartialZone = true
		} else {
			zonesAndMembers = appendUnique(zonesAndMembers, k.zone)
		}
	}
	maxKeys := (maxBytes - 1) / keyLength
	keys := members
	switch {
	case len(members) <= maxKeys:
	case len(zonesAndMembers) > maxKeys && len(reachedZones) <= maxKeys && !hasPartialZone:
		keys = reachedZones
		flags += flagInverse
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
