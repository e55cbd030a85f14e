package state

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"path/filepath"
	"testing"
)

// forge makes a stream of records, key after value, that is sound in all but
// what it says.
func forge(h streamHeader, records ...string) []byte {
	b := encodePreamble(h)
	for _, s := range records {
		b = appendString(b, s)
	}
	b = binary.BigEndian.AppendUint64(append(b, 0), uint64(len(records)/2))
	sum := sha256.Sum256(b)
	return append(b, sum[:]...)
}

// recount makes a forged stream count n records.
func recount(b []byte, n uint64) []byte {
	b = binary.BigEndian.AppendUint64(b[:len(b)-streamTrailerSize], n)
	sum := sha256.Sum256(b)
	return append(b, sum[:]...)
}

func TestStream(t *testing.T) {
	r := populated(t)
	b := r.stream()
	if size, err := streamSize(r.db); err != nil || size != int64(len(b)) {
		t.Errorf("size %d %v, want %d", size, err, len(b))
	}
	d, err := newStreamDecoder(bytes.NewReader(b))
	if err != nil || d.streamHeader != (streamHeader{"mesh", 3, 5, 1}) {
		t.Fatalf("header %+v %v", d, err)
	}
	other := newReplica(t)
	told := 0
	other.onMembers = func() { told = len(other.Members()) }
	if err := other.restore(b); err != nil {
		t.Fatal(err)
	}
	if other.sum() != r.sum() || other.Applied() != 5 || told != 1 || other.receipts.len() != 1 {
		t.Errorf("restored: %d applied, %d members, %d receipts", other.Applied(), told, other.receipts.len())
	}
	if !bytes.Equal(other.stream(), b) {
		t.Error("the restored state has another stream")
	}
	other.restart()
	if other.sum() != r.sum() {
		t.Error("the restored state did not outlive a restart")
	}
	empty := newReplica(t)
	if err := empty.restore(newReplica(t).stream()); err != nil || empty.Applied() != 0 {
		t.Errorf("nothing restored: %v", err)
	}
}

// TestDamagedStream: no cut and no flipped bit goes unnoticed.
func TestDamagedStream(t *testing.T) {
	b := populated(t).stream()
	whole := func(b []byte) error {
		d, err := newStreamDecoder(bytes.NewReader(b))
		if err != nil {
			return err
		}
		return d.verifyRest()
	}
	if err := whole(b); err != nil {
		t.Fatal(err)
	}
	for i := range b {
		if err := whole(b[:i]); !errors.Is(err, ErrStream) {
			t.Fatalf("cut at %d: %v", i, err)
		}
		b[i] ^= 1 << (i % 8)
		if err := whole(b); !errors.Is(err, ErrStream) {
			t.Fatalf("flipped at %d: %v", i, err)
		}
		b[i] ^= 1 << (i % 8)
	}
}

// TestRefusedStream: what is not this mesh's state, or not a state, changes
// nothing.
func TestRefusedStream(t *testing.T) {
	r := populated(t)
	good, want := r.stream(), r.sum()
	at := streamHeader{"mesh", 3, 9, 2}
	cluster := string(encodeCluster(Cluster{ID: "mesh", Epoch: 3, Replicas: 3}))
	progressed := string(progress{9, 2, epoch}.encode())
	long := string(bytes.Repeat([]byte{keyMember}, maxKeyLen+1))
	for _, row := range []struct {
		name   string
		stream []byte
		want   error
	}{
		{"nothing", nil, ErrStream},
		{"cut short", good[:len(good)-1], ErrStream},
		{"more than a stream", append(bytes.Clone(good), 0), ErrStream},
		{"another format", append([]byte("flotilla\x02"), good[9:]...), ErrStream},
		{"another mesh", forge(streamHeader{cluster: "other", epoch: 9, index: 9, term: 2}), errForeignSnapshot},
		{"no mesh", forge(streamHeader{index: 9, term: 2}), errForeignSnapshot},
		{"before recovery", forge(streamHeader{"mesh", 2, 9, 2}), errForeignSnapshot},
		{"after a recovery that this one took no part in", forge(streamHeader{"mesh", 1<<32 | 7, 9, 2}), errForeignSnapshot},
		{"another header", forge(streamHeader{"mesh", 3, 8, 2}, "\x01", progressed, "\x02", cluster), ErrStream},
		{"no records", forge(at), ErrStream},
		{"out of order", forge(at, "\x02", cluster, "\x01", progressed), ErrStream},
		{"twice", forge(at, "\x01", progressed, "\x01", progressed, "\x02", cluster), ErrStream},
		{"fewer than counted", recount(forge(at, "\x01", progressed, "\x02", cluster), 3), ErrStream},
		{"unknown kind", forge(at, "\x01", progressed, "\x02", cluster, "\x06x", ""), ErrStream},
		{"long key", forge(at, "\x01", progressed, "\x02", cluster, long, ""), ErrStream},
		{"damaged progress", forge(at, "\x01", "\xff", "\x02", cluster), ErrRecord},
		{"damaged member", forge(at, "\x01", progressed, "\x02", cluster, "\x03x", "\x00\x09"), ErrRecord},
		{"damaged receipt", forge(at, "\x01", progressed, "\x02", cluster, "\x04x", "\x00"), ErrRecord},
		{"endless length", append(encodePreamble(at), bytes.Repeat([]byte{0xff}, 64)...), ErrStream},
		{"long value", append(encodePreamble(at), append([]byte("\x01\x01"), binary.AppendUvarint(nil, maxValueSize+1)...)...), ErrStream},
	} {
		t.Run(row.name, func(t *testing.T) {
			if err := r.restore(row.stream); !errors.Is(err, row.want) {
				t.Errorf("got %v, want %v", err, row.want)
			}
			if r.sum() != want || len(r.fatal) > 0 {
				t.Errorf("the state has changed, or ended: %v", r.fatal)
			}
			if left, _ := filepath.Glob(filepath.Join(r.dir, "db-*")); len(left) != 1 {
				t.Errorf("left over: %v", left)
			}
		})
	}
}
