package bucket

import (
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
