package state

import "testing"

// A damaged mark must not pass for one that is older than every finding.
func TestDamagedBucketMarkIsAnError(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		mark      []byte
		isDamaged bool
	}{
		"a sound mark":      {encodeBucketMark(300), false},
		"an empty mark":     {nil, true},
		"a truncated index": {encodeBucketMark(300)[:1], true},
	} {
		r := newReplica(t)
		must(t, r.db.Set(bucketMarkKey(rawDigestOf("x")), row.mark, nil))

		index, _, err := getBucketMark(r.db, rawDigestOf("x"))

		if (err != nil) != row.isDamaged || (err == nil && index != 300) {
			t.Errorf("reading %s gives %d, %v; want an error: %t, or else 300", name, index, err, row.isDamaged)
		}
	}
}
