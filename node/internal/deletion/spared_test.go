package deletion

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func requestUntagged(more ...admin.DeletionTarget) admin.DeletionRequest {
	untagged := admin.DeletionTarget{Repository: "app", Untagged: true, OlderThan: "0"}
	return admin.DeletionRequest{Targets: append([]admin.DeletionTarget{untagged}, more...)}
}

// deleteUnder previews and deletes while housekeeping respects protection, and the pulls of the last day.
func (f *fixture) deleteUnder(protection Protection, request admin.DeletionRequest) admin.DeletionResult {
	f.Helper()
	deleter := New(f, protectNothing)
	deleter.LoadReasons = func(context.Context) (Protection, Criteria, error) {
		return protection, Criteria{Day: day, UsedAfter: f.LogTime().Add(-day)}, nil
	}

	preview, err := deleter.Delete(f.Context(), request)
	f.must(err)
	request.Plan = preview.Plan
	done, err := deleter.Delete(f.Context(), request)
	f.must(err)
	return done.Results[0]
}

func TestDeletionOfUntaggedImagesSparesWhatHousekeepingKeeps(t *testing.T) {
	t.Parallel()
	running := func(name string) Protection {
		return Protection{IsRunning: func(_, reference string) bool { return reference == digest.FromString(name).String() }}
	}
	served := func(name string) Protection {
		return Protection{IsAtSite: func(_ string, d digest.Digest, _ time.Time) bool { return d == digest.FromString(name) }}
	}

	for name, row := range map[string]struct {
		protection Protection
		left       string
		reason     Reason
	}{
		"only pulled":           {Protection{}, "current", ""},
		"a pin of another tag":  {pinImage("test", ""), "current", ""},
		"pinned by digest":      {pinImage("", "index"), "amd arm index sbom current", Pinned},
		"running":               {running("index"), "amd arm index sbom current", Running},
		"served":                {served("index"), "amd arm index sbom current", AtSite},
		"the previous release":  {pinImage("prod", ""), "amd arm index sbom current", Previous},
		"a platform is running": {running("arm"), "arm current", Running},
		"a platform is served":  {served("amd"), "amd current", AtSite},
	} {
		t.Run(name, func(t *testing.T) {
			runOnce(t, func(t *testing.T, f *fixture) {
				f.push("garbage")
				f.push("amd")
				f.push("arm")
				f.push("index", "prod", "child=amd", "child=arm")
				f.push("sbom", "subject=index")
				f.push("current", "prod")
				pull := metadata.Pull{Repo: "app", Digest: digest.FromString("index"), At: f.LogTime()}
				f.must(f.RecordPulls(f.Context(), []metadata.Pull{pull}, true))

				got := f.deleteUnder(row.protection, requestUntagged())

				f.want(row.left, "prod")
				wantCount := min(len(row.reason), 1)
				if got.SparedCount != wantCount || len(got.Spared) != wantCount || got.KeptRecent != 0 {
					t.Fatalf("the result is %+v, want %d spared images", got, wantCount)
				}
				if wantCount > 0 && !strings.HasPrefix(got.Spared[0].Reason, string(row.reason)) {
					t.Errorf("the image is spared as %q, want %q", got.Spared[0].Reason, row.reason)
				}
			})
		})
	}
}

func TestDigestDeletesWhatUntaggedSpares(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("pinned")
		f.push("current", "prod")
		named := admin.DeletionTarget{Repository: "app", Digest: image("pinned").Digest}

		got := f.deleteUnder(pinImage("", "pinned"), requestUntagged(named))

		f.want("current", "prod")
		if got.SparedCount != 0 {
			t.Errorf("the deleted image is called spared: %+v", got)
		}
	})
}

func TestDeletionOfUntaggedImagesStopsForANewOrUnknownReason(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image")
		deleter := New(f, protectNothing)
		request := requestUntagged()
		preview, err := deleter.Delete(f.Context(), request)
		f.must(err)
		request.Plan = preview.Plan

		deleter.LoadReasons = func(context.Context) (Protection, Criteria, error) {
			return Protection{}, Criteria{}, errors.New("unreadable")
		}
		if _, err := deleter.Delete(f.Context(), request); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("with unreadable settings the deletion ends with %v, want ErrUnavailable", err)
		}

		// The pin comes after the second plan, and before the transaction.
		var protection Protection
		deleter.LoadReasons = func(context.Context) (Protection, Criteria, error) {
			defer func() { protection = pinImage("", "image") }()
			return protection, Criteria{}, nil
		}
		if _, err := deleter.Delete(f.Context(), request); !errors.Is(err, oci.ErrOutdated) {
			t.Errorf("with a new pin the deletion ends with %v, want ErrOutdated", err)
		}
		f.want("image")
	})
}
