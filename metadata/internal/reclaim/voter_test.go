package reclaim

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/peer"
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

// olderVersion answers like a release without Path.
type olderVersion struct{}

func (olderVersion) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	http.NotFound(w, r)
	return w.Result(), nil
}

func TestVoterWaitsForOlderVersion(t *testing.T) {
	record := &Record{Voter: "a", Members: []state.Member{{ID: "a"}, {ID: "b", Name: "n2"}}}
	_, err := Replica{Client: &http.Client{Transport: olderVersion{}}}.Reclaim(t.Context(), record, nil)
	if err == nil || !strings.Contains(err.Error(), "n2 runs an older version") {
		t.Errorf("got %v", err)
	}
}

func TestServeRefuses(t *testing.T) {
	r := Replica{ReadStanding: func() (Standing, error) { return Standing{Voters: []string{"a"}}, nil }}
	for body, caller := range map[string]string{`{"step":"entries"}`: "b", `{"step":"state"}`: "b", `{"step":"other"}`: "a", `{`: "a"} {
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
