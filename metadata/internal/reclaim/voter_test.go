package reclaim

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

func TestChooseSource(t *testing.T) {
	whole := func(term, index uint64, voters ...string) Standing {
		return Standing{Term: term, End: state.Position{Term: term, Index: index}, Voters: voters, IsWhole: true}
	}
	for _, row := range []struct {
		b, c Standing
		want string
	}{
		{whole(2, 8, "a"), whole(2, 9, "a"), "c {4 10}"},
		{whole(5, 8, "a"), whole(2, 9, "a"), "b {6 10}"},
		{Standing{Term: 7}, whole(2, 9, "a"), "c {8 10}"},
		{whole(2, 9, "a"), whole(2, 8, "a", "c"), "c says that another member votes"},
		{Standing{}, Standing{End: state.Position{Term: 1, Index: 2}}, "no member has a whole copy"},
	} {
		answers := []answer{{Member: state.Member{Name: "b"}, Value: row.b}, {Member: state.Member{Name: "c"}, Value: row.c}}
		source, err := chooseSource("a", answers)
		got := fmt.Sprint(source.Member.Name, " ", findUnusedPosition(3, answers))
		if err != nil {
			got = err.Error()
		}
		if got != row.want {
			t.Errorf("got %q, want %q", got, row.want)
		}
	}
}

// refusingMember answers every request with 404.
type refusingMember struct{}

func (refusingMember) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	http.NotFound(w, r)
	return w.Result(), nil
}

func TestVoterWaitsForAMemberThatRefuses(t *testing.T) {
	record := &Record{Voter: "a", Members: []state.Member{{ID: "a"}, {ID: "b", Name: "n2"}}}
	_, err := Replica{Client: &http.Client{Transport: refusingMember{}}}.Reclaim(t.Context(), record, nil)
	if err == nil || !strings.Contains(err.Error(), "n2 refuses") {
		t.Errorf("got %v", err)
	}
}

func TestServeRefuses(t *testing.T) {
	r := Replica{ReadStanding: func() (Standing, error) { return Standing{Voters: []string{"a"}}, nil }}
	for body, caller := range map[string]string{`{"step":"entries"}`: "b", `{"step":"state"}`: "b", `{"step":"other"}`: "a", `{"step":"survey","after":"x"}`: "a"} {
		if r.Serve(peer.WithCaller(t.Context(), caller), httptest.NewRecorder(), []byte(body)) == nil {
			t.Errorf("%s from %s is served", body, caller)
		}
	}
}

func TestOnlyOwnWholeRecordCounts(t *testing.T) {
	f := RecordFile{Path: filepath.Join(t.TempDir(), "record"), Voter: "a"}
	err := f.Write(&state.Roster{Cluster: state.Cluster{Epoch: 1}, Members: []state.Member{{ID: "a"}, {ID: "b"}}}, 7)
	whole := f.Read(1)
	if err != nil || whole == nil || whole.Term != 7 || f.Read(2) != nil || (&RecordFile{Path: f.Path, Voter: "b"}).Read(1) != nil {
		t.Fatalf("%+v, %v", whole, err)
	}
	b, _ := os.ReadFile(f.Path)
	if err := os.WriteFile(f.Path, []byte(strings.Replace(string(b), `"b"`, `"a"`, 1)), 0o600); err != nil || f.Read(1) != nil {
		t.Errorf("a record that has lost a member counts (%v)", err)
	}
}

// The voter would take an empty standing for that of a member which has seen nothing.
func TestMemberThatCannotReadItsStandingRefuses(t *testing.T) {
	r := Replica{ReadStanding: func() (Standing, error) { return Standing{}, io.ErrUnexpectedEOF }}
	if err := r.Serve(t.Context(), httptest.NewRecorder(), []byte(`{"step":"survey"}`)); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("the survey gives %v, want the failure of the read", err)
	}
}

// stalledCaller takes no response until the deadline of the write has passed.
type stalledCaller struct {
	http.ResponseWriter
	deadlines chan time.Time
}

func (c stalledCaller) SetWriteDeadline(deadline time.Time) error {
	c.deadlines <- deadline
	return nil
}

func (c stalledCaller) Write([]byte) (int, error) {
	for deadline := range c.deadlines {
		if !deadline.IsZero() {
			break
		}
	}
	return 0, os.ErrDeadlineExceeded
}

func TestStalledCallerDoesNotDelayTheShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := Replica{ReadStanding: func() (Standing, error) { return Standing{}, nil }}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()

		err := r.Serve(ctx, stalledCaller{deadlines: make(chan time.Time)}, []byte(`{"step":"survey"}`))

		if took := time.Since(began); took != time.Second {
			t.Errorf("the request ends after %v with %v, want it to end with its context", took, err)
		}
	})
}

func TestRecordOfAnotherFormatDoesNotCount(t *testing.T) {
	f := RecordFile{Path: filepath.Join(t.TempDir(), "record"), Voter: "a"}
	record := []byte(`{"Voter":"a","Members":["a","b"]}`)
	must(t, os.WriteFile(f.Path, fmt.Appendf(nil, `{"Record":%s,"Checksum":%d}`, record, crc32.ChecksumIEEE(record)), 0o600))

	if got := f.Read(0); got != nil {
		t.Errorf("the record is %+v, want none, because its members are unknown", got)
	}

	record = []byte(`{"Voter":"a"}`)
	must(t, os.WriteFile(f.Path, fmt.Appendf(nil, `{"Record":%s,"Checksum":%d,"Checksum":"x"}`, record, crc32.ChecksumIEEE(record)), 0o600))
	if got := f.Read(0); got != nil {
		t.Errorf("the record of a malformed file is %+v, want none", got)
	}
}

func TestWithoutAPathTheRecordTouchesNoFile(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	var f RecordFile

	calls := disktrace.Record(t, dir, func() error { return errors.Join(f.Write(new(state.Roster), 1), f.Remove()) })

	if len(calls) > 0 {
		t.Errorf("the disk gets %q, want nothing", calls)
	}
}
