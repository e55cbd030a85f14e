//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

// leaseTTL is a little more than the time for which a saver keeps its lock without renewing it.
const leaseTTL = 125 * time.Second

// savePoints are the steps of a save, in their order. Each is the request to the bucket after which the saver has got so far.
var savePoints = map[string]string{
	"locked":    `^PUT locks/`,
	"begun":     `^GET \?.*list-type=2&.*prefix=blobs`, // the mesh knows the snapshot's name
	"uploading": `^PUT blobs/`,
	"uploaded":  `^PUT .*/catalogue`,
	"committed": `^PUT .*/info.json`,
	"reading":   `^GET blobs/`,
	"marked":    `^GET .*/info.json`,
	"dropping":  `^DELETE .*/info.json`,
	"dropped":   `^DELETE .*/catalogue`,
	"pruning":   `^DELETE blobs/`,
}

// saver is a running "flotilla bucket save".
type saver struct {
	process *os.Process
	trap    *trap      // holds its request while it is stalled
	result  chan error // gets a denial if the command fails
}

func (w *world) listBucketVariables() []string {
	return []string{
		"FLOTILLA_SECRET_FILE=" + w.centre[0].SecretFile, "GOMAXPROCS=1",
		"AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret", "AWS_REGION=test", "AWS_ENDPOINT_URL=" + w.bucket.URL,
	}
}

// startSaver starts a save that prunes all that it may. flag is the name of another flag, or "".
func (w *world) startSaver(ctx context.Context, place, flag string) (*saver, error) {
	line := "bucket save --keep-for 0s --no-clones"
	if flag != "" {
		line += " --" + flag
	}
	if w.bucket.findFault("") != "" {
		line += " --s3-timeout 1s"
	} else if slices.ContainsFunc(slices.Collect(maps.Keys(w.damagedObjects)), w.bucket.endsEarly) {
		line += " --s3-timeout 3s" // it would try to resume for minutes
	}
	ctx, cancel := context.WithTimeout(ctx, 5*settleTimeout)
	cmd := w.prepareCommand(ctx, w.nodeAt(place), w.listBucketVariables(), line)
	var output strings.Builder
	cmd.Stderr = &output
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		cancel()
		return nil, fmt.Errorf("%w: %v", errStuck, err)
	}
	w.forgetChangedTags()
	started := &saver{process: cmd.Process, result: make(chan error, 1)}
	go func() {
		defer cancel()
		err := cmd.Wait()
		if cmd.ProcessState.ExitCode() == 1 {
			err = &denial{claimSaved, output.String()}
		} else if cmd.ProcessState.ExitCode() > 1 {
			err = &violation{"running", fmt.Errorf("the saver has crashed: %s", &output)}
		}
		started.result <- err
	}()
	return started, nil
}

// forgetChangedTags keeps those saved tags that the newest snapshot has whether or not a save commits one now.
func (w *world) forgetChangedTags() {
	maps.DeleteFunc(w.saved, func(n name, c confirmedTag) bool { return w.confirmed[n].digest != c.digest })
}

// expireLeases lets the locks of killed and stalled savers expire. A stalled one will see that this time has passed.
func (w *world) expireLeases() {
	w.bucket.advanceClock(leaseTTL)
	w.hasLeaseExpired = true
}

// saveBucket runs a save to its end. how is a flag of the command.
func (w *world) saveBucket(ctx context.Context, s step) error {
	w.expireLeases()
	started, err := w.startSaver(ctx, s.at, s.how)
	if err != nil {
		return err
	}
	result := <-started.result
	if result == nil && s.how == "verify" {
		for _, c := range w.confirmed {
			w.isDamageKnown[c.image.topLayer().Digest] = true
		}
	}
	return w.recordSave(result)
}

// recordSave returns the result of a save during which no tag has changed. After a success, the bucket must have all images.
func (w *world) recordSave(result error) error {
	if result != nil {
		return result
	}
	w.saved = maps.Clone(w.confirmed)
	w.savesSinceClone++
	for _, c := range w.saved {
		for _, b := range c.image.listBlobs() {
			switch {
			case w.isDestroyed[b.Digest]:
			case w.bucket.isSound(b.Digest):
				delete(w.damagedObjects, b.Digest)
			case !w.isDamageHidden(b):
				return &violation{claimSaved, fmt.Errorf("the bucket lacks the blob %.19s of %s", b.Digest, c.target)}
			}
		}
	}
	w.tally.add(string(claimSaved), len(w.saved), 1)
	return nil
}

// saveTwice starts two savers at once, and takes effect if one succeeds.
func (w *world) saveTwice(ctx context.Context, _ step) error {
	w.expireLeases()
	first, firstErr := w.startSaver(ctx, "a", "")
	second, secondErr := w.startSaver(ctx, "b", "")
	if err := cmp.Or(firstErr, secondErr); err != nil {
		return err
	}
	firstErr = <-first.result
	secondErr = <-second.result
	if errors.Is(firstErr, errNoClaim) {
		return w.recordSave(secondErr)
	}
	return w.recordSave(firstErr)
}

// stallSave suspends a saver at the point how, while the script goes on.
func (w *world) stallSave(ctx context.Context, s step) error {
	if savePoints[s.how] == "" {
		return fmt.Errorf("%w: a save has no point %q", errStuck, s.how)
	}
	w.killStalledSaver()
	w.expireLeases()
	t := &trap{regexp.MustCompile(savePoints[s.how]), make(chan struct{}), make(chan struct{})}
	w.bucket.trap.Store(t)
	defer w.bucket.trap.Store(nil)
	started, err := w.startSaver(ctx, s.at, "")
	if err != nil {
		return err
	}
	select {
	case err := <-started.result:
		close(t.released)
		return cmp.Or(w.recordSave(err), errors.New("the save had no such step"))
	case <-t.caught:
	}
	started.trap = t
	w.stalled = started
	w.hasLeaseExpired = false
	return started.process.Signal(syscall.SIGSTOP)
}

// killSave kills a saver at the point how.
func (w *world) killSave(ctx context.Context, s step) error {
	defer w.killStalledSaver()
	return w.stallSave(ctx, s)
}

func (w *world) killStalledSaver() {
	if w.stalled != nil {
		_ = w.stalled.process.Kill() // its timeout may have ended it
		<-w.stalled.result
		close(w.stalled.trap.released)
		w.stalled = nil
	}
}

// resumeSave ends the faults of the bucket, and lets the stalled saver run to its end.
func (w *world) resumeSave(context.Context, step) error {
	stalled := w.stalled
	if stalled == nil {
		return errors.New("no saver is stalled")
	}
	if w.hasLeaseExpired {
		if err := rig.LeapAndStop(stalled.process.Pid, leaseTTL); err != nil {
			return err
		}
	}
	w.bucket.endFaults()
	w.forgetChangedTags()
	w.stalled = nil
	close(stalled.trap.released)
	return cmp.Or(stalled.process.Signal(syscall.SIGCONT), <-stalled.result)
}

// cloneCentre copies the centre's disks for saveAsClone.
func (w *world) cloneCentre(ctx context.Context, _ step) error {
	w.savesSinceClone = 0
	return w.copyCentreDisks(ctx, ".clone", "")
}

// saveAsClone saves from the copied disks, which lack all that came later. The clone needs the centre's addresses, so
// that is down meanwhile. how is a flag of the command.
func (w *world) saveAsClone(ctx context.Context, s step) error {
	if _, err := os.Stat(w.centre[0].Data + ".clone"); err != nil {
		return err
	}
	if err := w.swapWithClone(ctx); err != nil {
		return err
	}
	w.expireLeases()
	// Until the centre has made a snapshot whose name the clone lacks, only --keep-for protects it. Its first save may
	// reuse the name that a killed one has recorded.
	flag := s.how
	if flag == "" && w.savesSinceClone < 2 {
		flag = "keep-for=24h"
	}
	started, err := w.startSaver(ctx, "", flag)
	if err != nil {
		return err
	}
	result := <-started.result
	w.mayHaveUnknownSnapshots = true
	w.saved = nil // the newest snapshot may be the clone's
	return cmp.Or(w.swapWithClone(ctx), result)
}

func (w *world) swapWithClone(ctx context.Context) error {
	for _, m := range w.centre {
		m.stop(syscall.SIGKILL)
		clone, aside := m.Data+".clone", m.Data+".aside"
		if err := errors.Join(os.Rename(m.Data, aside), os.Rename(clone, m.Data), os.Rename(aside, clone)); err != nil {
			return fmt.Errorf("%w: %v", errStuck, err)
		}
	}
	return w.healCentre(ctx)
}

// takeBucketOver loses all disks. A new mesh must then serve the tags of the last save from the bucket.
func (w *world) takeBucketOver(ctx context.Context, s step) error {
	if len(w.saved) == 0 {
		return errors.New("no tag is known to be saved")
	}
	w.bucket.endFaults()
	for _, m := range w.centre {
		m.stop(syscall.SIGKILL)
		if err := os.RemoveAll(m.Data); err != nil {
			return fmt.Errorf("%w: %v", errStuck, err)
		}
	}
	if err := w.foundCentre(ctx); err != nil {
		return err
	}
	line := "restore --yes --take-over " + w.bucket.folderURL()
	if len(w.damagedObjects) > 0 {
		line += " --allow-incomplete"
	}
	if err := poll(ctx, settleTimeout, func() error {
		if status, _ := w.operator().BucketStatus(ctx); status.URL != "" { // an earlier attempt has succeeded without its answer
			return nil
		}
		w.expireLeases()
		err := w.runCommandWith(ctx, w.nodeAt(s.at), w.listBucketVariables(), line)
		if w.mayHaveUnknownSnapshots && strings.Contains(fmt.Sprint(err), "--snapshot") {
			line += " --snapshot " + w.bucket.findNewestSnapshot() // w.saved would be empty if that were the clone's
		}
		return err
	}); err != nil {
		return &violation{claimSaved, err}
	}
	w.excuseDamagedObjects()
	w.deletedBlob = step{}
	w.confirmed = maps.Clone(w.saved)
	if err := w.settle(ctx); err != nil {
		return err
	}
	return w.checkImages(ctx, s)
}
