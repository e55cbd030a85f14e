package archivecmd

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func TestSaveWatcherSchedule(t *testing.T) {
	errDown := errors.New("connection refused")
	for name, tc := range map[string]struct {
		age             time.Duration // of the mesh's last save, which never changes
		isDue, isPushed bool
		outage          time.Duration // of the mesh, at the start
		saveTime        time.Duration
		saveErr         error
		isUncommitted   bool
		want            []int // the seconds at which saves begin
	}{
		"after the mesh's last save": {age: 40 * time.Second, want: []int{60}},
		"clocks differ":              {age: time.Hour, want: []int{0, 100}},
		"disks fill":                 {isDue: true, isPushed: true, saveTime: 49 * time.Second, want: []int{0, 51, 102}},
		"a save does not help":       {isDue: true, want: []int{0, 100}},
		"mesh is down":               {isDue: true, outage: time.Minute, want: []int{60}},
		"bucket is down":             {isDue: true, isPushed: true, saveErr: errDown, isUncommitted: true, want: []int{0, 2, 6, 14, 30, 60, 90, 120}},
		"snapshots are incomplete":   {isDue: true, saveErr: errDown, want: []int{0, 2, 6, 14, 30, 62, 126}},
		"wrong flag":                 {isDue: true, saveErr: cli.NewUsageError(errDown), want: []int{0}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				lastPoll := began
				status := admin.BucketStatus{Bucket: admin.Bucket{URL: "s3://layers/mesh"}, IsSaveDue: tc.isDue}
				status.SavedAt = began.Add(-tc.age)
				var got []int
				w := saveWatcher{interval: 100 * time.Second, warn: func(string) {}}
				w.poll = func(_ context.Context, state admin.BucketSaverState) (admin.BucketStatus, error) {
					isFailing := tc.isUncommitted && time.Now().After(began)
					if pause := time.Since(lastPoll); pause > 2*bucketPollInterval || isFailing != (state == admin.BucketSaverFailing) {
						t.Errorf("a poll says %q after a pause of %s", state, pause)
					}
					lastPoll = time.Now()
					if time.Since(began) < tc.outage {
						return admin.BucketStatus{}, errDown
					}
					if tc.isPushed {
						status.UnsavedBlobs++
					}
					return status, nil
				}
				w.save = func(admin.BucketStatus) (bool, error) {
					got = append(got, int(time.Since(began).Seconds()))
					time.Sleep(tc.saveTime)
					return !tc.isUncommitted, tc.saveErr
				}
				ctx, cancel := context.WithTimeout(t.Context(), 129*time.Second)
				defer cancel()
				if err := w.watch(ctx); (err != nil) != isUsageError(tc.saveErr) || !slices.Equal(got, tc.want) {
					t.Errorf("saves at %v, want %v; error %v", got, tc.want, err)
				}
			})
		})
	}
}

func TestSaveWatcherFollowsLossesUp(t *testing.T) {
	lost := admin.BucketUsage{LostBlobs: 1}
	for name, tc := range map[string]struct {
		statusAt func(second, saves int) admin.BucketStatus
		want     []int // the seconds at which saves begin
	}{
		"one save ends it": {
			func(_, saves int) admin.BucketStatus { return admin.BucketStatus{HasUncheckedLoss: saves == 0} },
			[]int{0},
		},
		"losses never end": {
			func(int, int) admin.BucketStatus { return admin.BucketStatus{HasUncheckedLoss: true} },
			[]int{0, 2, 6, 14, 30, 62, 126, 246, 366, 486, 606, 726, 846},
		},
		"a blob stays lost": {
			func(int, int) admin.BucketStatus { return admin.BucketStatus{BucketUsage: lost} },
			[]int{0, 2, 6, 14, 30, 62, 126, 254, 510},
		},
		"an expiry stays unconfirmed": {
			func(int, int) admin.BucketStatus { return admin.BucketStatus{HasUncheckedExpiry: true} },
			[]int{0, 2, 6, 14, 30, 62, 126, 254, 510},
		},
		"a new loss beside an old one": {
			func(second, saves int) admin.BucketStatus {
				return admin.BucketStatus{BucketUsage: lost, HasUncheckedLoss: second >= 800 && saves == 9}
			},
			[]int{0, 2, 6, 14, 30, 62, 126, 254, 510, 800},
		},
		"a new expiry beside an old loss": {
			func(second, _ int) admin.BucketStatus {
				return admin.BucketStatus{BucketUsage: lost, HasUncheckedExpiry: second >= 800}
			},
			[]int{0, 2, 6, 14, 30, 62, 126, 254, 510, 800},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				var got []int
				w := saveWatcher{interval: time.Hour, warn: func(string) {}}
				w.poll = func(context.Context, admin.BucketSaverState) (admin.BucketStatus, error) {
					status := tc.statusAt(int(time.Since(began).Seconds()), len(got))
					status.URL = "s3://layers/mesh"
					status.SavedAt = began
					return status, nil
				}
				w.save = func(admin.BucketStatus) (bool, error) {
					got = append(got, int(time.Since(began).Seconds()))
					return true, nil
				}

				ctx, cancel := context.WithTimeout(t.Context(), 899*time.Second)
				defer cancel()
				if err := w.watch(ctx); err != nil || !slices.Equal(got, tc.want) {
					t.Errorf("saves at %v, want %v; error %v", got, tc.want, err)
				}
			})
		})
	}
}

func TestEachReasonMakesASaveDueOnlyInItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		later := now.Add(time.Second)
		for name, row := range map[string]struct {
			watcher saveWatcher
			change  func(*admin.BucketStatus)
			want    bool
		}{
			"no reason":         {change: func(*admin.BucketStatus) {}},
			"a full disk":       {change: func(s *admin.BucketStatus) { s.IsSaveDue = true }, want: true},
			"another's failure": {change: func(s *admin.BucketStatus) { s.Failure = "refused" }, want: true},
			"a clock far ahead": {change: func(s *admin.BucketStatus) { s.SavedAt = now.Add(time.Hour) }, want: true},
			"its own failure":   {watcher: saveWatcher{state: admin.BucketSaverFailing}, change: func(*admin.BucketStatus) {}, want: true},
			"an early push":     {watcher: saveWatcher{nextSaveAt: later}, change: func(s *admin.BucketStatus) { s.UnsavedBlobs = 1 }},
			"an early loss":     {watcher: saveWatcher{nextSaveAt: later}, change: func(s *admin.BucketStatus) { s.LostBlobs = 1 }, want: true},
			"a loss in a back-off": {
				watcher: saveWatcher{nextSaveAt: later, state: admin.BucketSaverFailing},
				change:  func(s *admin.BucketStatus) { s.LostBlobs = 1 },
			},
		} {
			var status admin.BucketStatus
			status.SavedAt = now
			row.change(&status)
			row.watcher.interval = time.Hour

			if got := row.watcher.isDue(status); got != row.want {
				t.Errorf("with %s, a save is due: %t, want %t", name, got, row.want)
			}
		}
	})
}
