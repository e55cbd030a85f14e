package bucket

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/opencontainers/go-digest"
)

func TestMemberVouchesOnlyForASavedObjectThatThisNodeCannotReach(t *testing.T) {
	runWithServers(t, "by its own probe", func(t *testing.T, f *serverFixture) {
		unsaved, saved := f.addBlob("unsaved"), f.addSaved(digits)
		f.server.objects[saved].probeErr = errRefused
		f.addMember("a", nil)
		for _, row := range []struct {
			name            string
			blob            digest.Digest
			markerErr       error
			report          *memberReport
			want, wantAsked bool
		}{
			{name: "an outage", blob: saved, markerErr: errRefused, report: &memberReport{IsProbed: true}, want: true, wantAsked: true},
			{name: "a member that fails too", blob: saved, markerErr: errRefused, report: &memberReport{}, wantAsked: true},
			{name: "a silent member", blob: saved, markerErr: errRefused},
			{name: "no mark", blob: unsaved, markerErr: errRefused, report: &memberReport{IsProbed: true}},
			{name: "no outage", blob: saved, report: &memberReport{IsProbed: true}},
		} {
			f.otherReport = row.report
			f.noticeMarker(row.markerErr)
			f.clearEvents()

			got := f.ProbeObject(t.Context(), row.blob)

			isAsked := len(f.otherHeard) == 1 && f.otherHeard[0].Probe == row.blob
			if got != row.want || isAsked != row.wantAsked {
				t.Errorf("with %s, the probe passes: %t, and the member hears %+v; want %t, and it asked: %t", row.name, got, f.otherHeard, row.want, row.wantAsked)
			}
		}
	})
}

// fixedAnswer is a member that sends one body. Like a reused connection that has been closed, it fails a request that
// may not be repeated.
type fixedAnswer string

func (body fixedAnswer) RoundTrip(r *http.Request) (*http.Response, error) {
	if _, mayRepeat := r.Header["Idempotency-Key"]; !mayRepeat {
		return nil, errRefused
	}
	w := httptest.NewRecorder()
	_, err := w.WriteString(string(body))
	return w.Result(), err
}

func TestMemberVouchesOnlyWithAValidAnswer(t *testing.T) {
	runSaved(t, "to a request that may be repeated", func(t *testing.T, f *fixture) {
		f.addMember("a", nil)
		refuseMarker(f)
		f.checkMarker(t.Context(), f.current(), 0)

		for body, want := range map[fixedAnswer]bool{`{"isProbed": true}`: true, `{"isProbed": true, "marker": 5}`: false} {
			f.cfg.Peers = &http.Client{Transport: body}

			if got := f.ProbeObject(t.Context(), f.layer); got != want {
				t.Errorf("with the answer %s, the probe passes: %t, want %t", body, got, want)
			}
		}
	})
}
