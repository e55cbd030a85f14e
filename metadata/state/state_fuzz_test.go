package state

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// aged is populated with all that later levels bring.
func aged(t testing.TB) *replica {
	r := populated(t)
	levelUp := joined("1", "n", "k")
	levelUp.Level = FeatureLevel
	r.must(
		command(0, levelUp), command(0, &wire.Policy{UntaggedAfter: 1}),
		command(0, pushed("c", "gone")), command(0, lost("gone", 1)), command(0, placed(imageOf("c", "large", nil))),
		command(0, changes(setTo("user/a", "x"), setTo("user/b", ""))),
	)
	return r
}

// FuzzApply: no entry makes Apply panic, and none that was not understood or
// was refused leaves anything behind.
func FuzzApply(f *testing.F) {
	once := command(1, imageOf("a/b", "m", []string{"v1"}, "blob"))
	once.RequestId = "again"
	for _, c := range []*wire.Command{
		once, command(0, mounted("b", "blob", "")), command(0, unlinked("a/b", "blob")), command(0, untagged("a/b", "v1")),
		command(0, dropped("a/b", "s")), command(0, joined("1", "n", "k")), command(0, founded(joined("3", "o", "k"), true)),
		command(0, referring(imageOf("c", "x", nil), "m", "t")), command(0, out("1", true)), command(0, drained("1", true)),
		command(0, &wire.Recover{Epoch: 4, Keep: []string{"1"}}),
		command(0, &wire.Expire{
			LinksBefore: minute(1), Links: namesOf("c", "gone"), UntaggedBefore: minute(1), Manifests: namesOf("c", "large"),
		}),
		command(0, lost("large", 1)), command(0, &wire.Lost{Digest: sha("gone"), Found: true}), command(0, &wire.Policy{UntaggedAfter: 7}),
		command(0, changes(ifAt(11, setTo("user/a", "y")), ifAt(0, setTo("user/c", "z")), unset("user/b"))),
		command(0, pulled("a/b", "m", 0)), command(0, &wire.Undelete{Repo: "a/b", Manifests: []string{sha("s")}}),
		command(0, &wire.Forget{Before: minute(1), Names: []*wire.DeletedName{{Repo: "a/b", Tag: "v1"}}}),
		command(0, fixed(imageOf("a/b", "s", []string{"v1"}), "v1")),
		command(0, &wire.Amend{Manifests: []*wire.Amendment{{Repo: "a/b", Digest: sha("s"), Blobs: []string{sha("gone")}}}, Complete: true}),
	} {
		f.Add(encoded(f, c))
	}
	r := aged(f)
	f.Fuzz(func(t *testing.T, data []byte) {
		b := r.db.NewIndexedBatch()
		defer b.Close()
		queue := receiptQueue{items: append([]queuedReceipt(nil), r.receipts.items...)}
		x := &tx{batch: b, progress: r.progress, receipts: &queue, cluster: r.Cluster(), level: r.Level(), settingsUsage: r.settingsUsage}
		l := Entry{Index: r.last + 1, Data: data}
		cmd, err := x.decodeEntry(l)
		if err != nil {
			if cmd != nil || !errors.Is(err, errUnknownOp) || b.Count() > 0 {
				t.Fatal(cmd, err, b.Count())
			}
			return
		}
		d, err := x.applyOnce(l, cmd)
		if err != nil {
			t.Fatal(err)
		}
		// Old receipts may go, and one may come.
		if d.verdict != accepted && int(b.Count()) > r.receipts.len()-queue.len()+2 {
			t.Fatalf("refused with %d, and yet %d keys were written", d.verdict, b.Count())
		}
		if (d.toResult().Err == nil) != (d.verdict == accepted) {
			t.Fatal(d)
		}
		if sums, err := loadSettingsUsage(b); err != nil || sums != x.settingsUsage {
			t.Fatalf("settings of %+v, counted as %+v: %v", sums, x.settingsUsage, err)
		}
	})
}

// FuzzStream: a decoder ends with an error or has read a stream that is sound,
// which is then the only one of these records.
func FuzzStream(f *testing.F) {
	good := aged(f).stream()
	f.Add(good)
	f.Add(good[:len(good)/2])
	f.Add(forge(streamHeader{"mesh", 4, 9, 2}, "\x01", "", "\x02", "", "\x03x", "y"))
	f.Add(append(encodePreamble(streamHeader{}), 0))
	f.Fuzz(func(t *testing.T, b []byte) {
		d, err := newStreamDecoder(bytes.NewReader(b))
		if err != nil {
			return
		}
		var records []string
		last := ""
		for {
			k, v, err := d.nextRecord()
			if err != nil {
				if err == io.EOF && !bytes.Equal(forge(d.streamHeader, records...), b) {
					t.Fatal("the same records make another stream")
				}
				return
			}
			if string(k) <= last || len(k) > maxKeyLen {
				t.Fatalf("key %x after %x", k, last)
			}
			last = string(k)
			records = append(records, last, string(v))
		}
	})
}

// FuzzRecord: records of a state that another node sent are read without a
// panic, and one that is whole is written again as what it says.
func FuzzRecord(f *testing.F) {
	r := aged(f)
	err := scanPrefix(r.db, nil, func(_, v []byte) (bool, error) {
		f.Add(bytes.Clone(v))
		return true, nil
	})
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		checkRoundTrip(t, b, decodeProgress, progress.encode)
		checkRoundTrip(t, b, decodeLink, linkRecord.encode)
		checkRoundTrip(t, b, decodeSetting, settingRecord.encode)
		checkRoundTrip(t, b, decodeReceipt, receipt.encode)
		checkRoundTrip(t, b, decodeReferrer, referrerRecord.encode)
		checkRoundTrip(t, b, decodeCluster, encodeCluster)
		checkRoundTrip(t, b, func(b []byte) (memberRecord, error) { return decodeMember("", b) }, memberRecord.encode)
		checkRoundTrip(t, b, decodeManifest, manifestRecord.encode)
		checkRoundTrip(t, b, decodeManifestRefs, manifestRefs.encode)
		checkRoundTrip(t, b, decodeHeader, streamHeader.encode)
		if d := formatDigest(b); d != "" && string(mustSum(t, string(d))) != string(b) {
			t.Fatal(d)
		}
	})
}

// checkRoundTrip checks that what a record says survives being written and read.
func checkRoundTrip[T any](t *testing.T, b []byte, decode func([]byte) (T, error), encode func(T) []byte) {
	v, err := decode(b)
	if err != nil {
		return
	}
	first := encode(v)
	w, err := decode(first)
	if err != nil || !bytes.Equal(encode(w), first) {
		t.Fatalf("%T: %+v became %+v, %v", v, v, w, err)
	}
}

// TestWireOrder: what is stored does not depend on how a proposer's protobuf
// orders the annotations of a manifest.
func TestWireOrder(t *testing.T) {
	want, r := "", newReplica(t)
	for i := range 20 {
		r.wipe()
		b, err := proto.MarshalOptions{Deterministic: i%2 == 0}.Marshal(command(0, referring(imageOf("c", "x", nil), "m", "t")))
		if err != nil {
			t.Fatal(err)
		}
		r.ApplyBatch([]Entry{{Index: 1, Data: b}})
		if got := r.sum(); want != "" && got != want {
			t.Fatal("another state")
		} else {
			want = got
		}
	}
}
