package api_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// recordingAdmin notes what an operator had it do.
type recordingAdmin struct {
	did   *[]string
	fails bool // a backup does, midway
}

// attachTo lets o do all the operations that it has.
func (o recordingAdmin) attachTo(a *api.Admin) {
	a.Members = o
	a.Collector = o
	a.Archive = o
	a.Checker = o
	a.Pinner = o
	a.Dropper = o
	a.Tuner = o
	a.ZoneTuner = o
}

func (o recordingAdmin) note(format string, args ...any) error {
	if o.did != nil {
		*o.did = append(*o.did, fmt.Sprintf(format, args...))
	}
	return nil
}

func (recordingAdmin) ForecastVotesWithout(string) (admin.VotesStatus, error) {
	return admin.VotesStatus{}, nil
}

func (o recordingAdmin) Drain(_ context.Context, name string, on bool) error {
	if name == "nobody" {
		return oci.ErrNotFound
	}
	return o.note("drain %s %v", name, on)
}

func (o recordingAdmin) Remove(_ context.Context, name string) error {
	return o.note("remove %s", name)
}

func (o recordingAdmin) Garbage(_ context.Context, n int) (admin.Garbage, error) {
	return admin.Garbage{}, o.note("garbage %d", n)
}

func (o recordingAdmin) Collect(context.Context) error { return o.note("collect") }

func (o recordingAdmin) KeepUntagged(_ context.Context, d time.Duration) error {
	return o.note("keep %v", d)
}

func (o recordingAdmin) Backup(_ context.Context, w io.Writer, blobs bool) error {
	_, err := io.WriteString(w, "a backup")
	if o.fails {
		return errors.New("a blob cannot be read")
	}
	return errors.Join(err, o.note("backup %v", blobs))
}

func (o recordingAdmin) Restore(_ context.Context, r io.Reader) (any, error) {
	b, err := io.ReadAll(r)
	return struct{}{}, errors.Join(err, o.note("restore %s", b))
}

func (o recordingAdmin) BackupBestEffort(_ context.Context, _ io.Writer, blobs, _ bool, _ io.Reader) error {
	return o.note("best-effort backup %v", blobs)
}

func (o recordingAdmin) BackupUnconfirmed(_ context.Context, _ io.Writer, blobs, _ bool, _ io.Reader) error {
	return o.note("unconfirmed backup %v", blobs)
}

func (o recordingAdmin) RecordBackup(blobs bool) { _ = o.note("confirm backup %v", blobs) }

func (o recordingAdmin) RestoreBestEffort(_ context.Context, r io.Reader) (any, error) {
	b, err := io.ReadAll(r)
	return struct{}{}, errors.Join(err, o.note("best-effort restore %s", b))
}

func (o recordingAdmin) SetCopies(_ context.Context, _ string, n int) error {
	return o.note("copies %d", n)
}

func (o recordingAdmin) SetSurviveZone(_ context.Context, _ string, on bool) error {
	return o.note("survive zone %t", on)
}

func (o recordingAdmin) SetMainZone(_ context.Context, _, zone string) error {
	return o.note("main zone %q", zone)
}

func (o recordingAdmin) DropUnneeded(context.Context) (admin.Dropped, error) {
	return admin.Dropped{Links: 1}, o.note("drop unneeded")
}
func (o recordingAdmin) BeginScrub() { _ = o.note("scrub") }

func (o recordingAdmin) StateHash(context.Context) (uint64, string, error) {
	return 7, "hash", o.note("hash")
}

func (o recordingAdmin) Pins(context.Context) ([]admin.Pin, error) { return nil, o.note("pins") }

func (o recordingAdmin) AddPin(_ context.Context, actor string, p admin.Pin, _ admin.PinEdit) (admin.PinChange, error) {
	return admin.PinChange{Warnings: []string{"no such zone"}}, o.note("%s pins %s", actor, p)
}

func (o recordingAdmin) RemovePin(_ context.Context, actor string, p admin.Pin) (admin.PinChange, error) {
	if p.Zone == "nowhere" {
		return admin.PinChange{}, oci.ErrNotFound
	}
	return admin.PinChange{Everywhere: true}, o.note("%s unpins %s", actor, p)
}

func (o recordingAdmin) PinStatus(context.Context) (admin.PinsStatus, error) {
	return admin.PinsStatus{}, o.note("pin status")
}

// TestAdmin asks for each thing that an operator may do, with and without the
// token for it.
func TestAdmin(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var did []string
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
			recordingAdmin{did: &did}.attachTo(&cfg.Admin)
			cfg.Admin.Check = func(token string) error {
				if token != "1.good" {
					return oci.ErrUnauthorized
				}
				return nil
			}
		})
		for _, row := range []struct {
			method, path, body string
			status             int
			did                string
		}{
			{"PUT", "members/n2/drain", "", http.StatusAccepted, "drain n2 true"},
			{"DELETE", "members/n2/drain", "", http.StatusAccepted, "drain n2 false"},
			{"PUT", "members/nobody/drain", "", http.StatusNotFound, ""},
			{"DELETE", "members/n2", "", http.StatusAccepted, "remove n2"},
			{"GET", "gc", "", http.StatusOK, "garbage 10000"},
			{"GET", "gc?n=7", "", http.StatusOK, "garbage 7"},
			{"GET", "gc?n=99999999", "", http.StatusOK, "garbage 10000"},
			{"GET", "gc?n=-1", "", http.StatusBadRequest, ""},
			{"POST", "gc", "", http.StatusAccepted, "collect"},
			{"POST", "gc?deleted=", "", http.StatusAccepted, "drop unneeded"},
			{"PUT", "settings/copies?value=3", "", http.StatusAccepted, "copies 3"},
			{"PUT", "settings/copies?value=x", "", http.StatusBadRequest, ""},
			{"PUT", "settings/survive?value=zone", "", http.StatusAccepted, "survive zone true"},
			{"PUT", "settings/survive?value=node", "", http.StatusAccepted, "survive zone false"},
			{"PUT", "settings/survive?value=region", "", http.StatusBadRequest, ""},
			{"PUT", "settings/main-zone?value=b", "", http.StatusAccepted, `main zone "b"`},
			{"PUT", "settings/main-zone", "", http.StatusBadRequest, ""},
			{"PUT", "settings/main-zone?value=%ff", "", http.StatusBadRequest, ""},
			{"DELETE", "settings/main-zone", "", http.StatusAccepted, `main zone ""`},
			{"PUT", "gc/untagged?after=24h", "", http.StatusAccepted, "keep 24h0m0s"},
			{"PUT", "gc/untagged?after=0", "", http.StatusAccepted, "keep 0s"},
			{"PUT", "gc/untagged?after=-1h", "", http.StatusBadRequest, ""},
			{"PUT", "gc/untagged", "", http.StatusBadRequest, ""},
			{"POST", "scrub", "", http.StatusAccepted, "scrub"},
			{"GET", "statehash", "", http.StatusOK, "hash"},
			{"POST", "backup", "", http.StatusOK, "backup true"},
			{"POST", "backup?blobs=false", "", http.StatusOK, "backup false"},
			{"POST", "backup?unconfirmed", "", http.StatusOK, "backup true"},
			{"POST", "backup?best-effort", "", http.StatusOK, "best-effort backup true"},
			{"POST", "backup?best-effort&blobs=0", "", http.StatusOK, "best-effort backup false"},
			{"POST", "backup?blobs", "", http.StatusOK, "backup true"},
			{"POST", "backup?best-effort&unconfirmed", "", http.StatusOK, "unconfirmed backup false"},
			{"POST", "backup?best-effort&blobs", "", http.StatusOK, "best-effort backup true"},
			{"POST", "backup/confirm?blobs", "", http.StatusOK, "confirm backup true"},
			{"POST", "restore?best-effort", "archive", http.StatusOK, "best-effort restore archive"},
			{"POST", "restore", "archive", http.StatusOK, "restore archive"},
			{"GET", "backup", "", http.StatusMethodNotAllowed, ""},
			{"POST", "pins", `{"zone": "z", "repo": "a/**"}`, http.StatusCreated, "operator pins z a/**"},
			{"POST", "pins", "pin it", http.StatusBadRequest, ""},
			{"DELETE", "pins?zone=z&repo=a/**&tag=v*", "", http.StatusOK, "operator unpins z a/**:v*"},
			{"DELETE", "pins?zone=nowhere&repo=a", "", http.StatusNotFound, ""},
		} {
			simnet.RunRow(t, row.method+" "+row.path, func(t *testing.T) {
				ask := func(token string) *http.Response {
					t.Helper()
					req, err := http.NewRequestWithContext(t.Context(), row.method, n.url+"/flotilla/v1/"+row.path, strings.NewReader(row.body))
					if err != nil {
						t.Fatal(err)
					}
					if token != "" {
						req.Header.Set("Authorization", token)
					}
					resp, err := n.client.Do(req)
					if err != nil {
						t.Fatal(err)
					}
					defer resp.Body.Close()
					if _, err := io.Copy(io.Discard, resp.Body); err != nil {
						t.Fatal(err)
					}
					return resp
				}
				did = nil
				if row.status != http.StatusMethodNotAllowed {
					for _, token := range []string{"", "Bearer 1.bad", "Basic good", "good"} {
						if resp := ask(token); resp.StatusCode != http.StatusUnauthorized || resp.Header.Get("WWW-Authenticate") == "" {
							t.Errorf("with %q: %s", token, resp.Status)
						}
					}
				}
				if did != nil {
					t.Errorf("without a token: %q", did)
				}
				if resp := ask("Bearer 1.good"); resp.StatusCode != row.status {
					t.Errorf("%s, want %d", resp.Status, row.status)
				}
				if got := strings.Join(did, ";"); got != row.did {
					t.Errorf("did %q, want %q", got, row.did)
				}
			})
		}
		// What tells of all repositories is for administrators once there are
		// accounts, see TestWhoMayDoWhat, and for everybody until then.
		for path, want := range map[string]string{"pins": "pins", "pins/status": "pin status"} {
			did = nil
			n.do(t, "GET", "/flotilla/v1/"+path, nil, nil).want(t, 200, nil)
			if len(did) != 1 || did[0] != want {
				t.Errorf("%s did %q", path, did)
			}
		}
	})
}

// TestBackupFailsMidway: what has come does not look like all there is.
func TestBackupFailsMidway(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
			recordingAdmin{fails: true}.attachTo(&cfg.Admin)
			cfg.Admin.Check = func(string) error { return nil }
		})
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, n.url+"/flotilla/v1/backup", nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Authorization", "Bearer 1.good")
		resp, err := n.client.Do(req)
		if err != nil {
			return // cut off before the header was out
		}
		defer resp.Body.Close()
		if b, err := io.ReadAll(resp.Body); err == nil {
			t.Errorf("%s, and the body %q ends well", resp.Status, b)
		}
	})
}
