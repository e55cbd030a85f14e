//go:build linux && amd64

package promises

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"
)

// cutLink cuts the link of the shop or the upstream until the next heal.
func (w *world) cutLink(_ context.Context, s step) error {
	w.setCut(s.at, true)
	w.hadOutage = w.hadOutage || s.at == "upstream"
	return nil
}

// heal restores all links, and brings back all nodes.
func (w *world) heal(ctx context.Context, _ step) error {
	clear(w.isCut)
	w.link.silence.isActive.Store(false)
	w.upstreamLink.silence.isActive.Store(false)
	w.updateLinks()
	return w.healCentre(ctx)
}

// restart restarts the nodes of a place. how=kill gives them no time to shut down.
func (w *world) restart(ctx context.Context, s step) error {
	sig := syscall.SIGTERM
	if s.how == "kill" {
		sig = syscall.SIGKILL
	}
	for _, m := range w.machinesAt(s.at) {
		m.stop(sig)
	}
	return w.bringBack(ctx, s.at)
}

// killPlace kills a node or a zone until the next heal. Unlike losePlace it pulls nothing, because a pull is a reason
// for an image to stay.
func (w *world) killPlace(ctx context.Context, s step) error {
	for _, m := range w.machinesAt(s.at) {
		m.stop(syscall.SIGKILL)
	}
	return w.settle(ctx)
}

func (w *world) bringBack(ctx context.Context, place string) error {
	if isSite(place) {
		return w.bringUp(ctx, w.machinesAt(place)...)
	}
	return w.healCentre(ctx)
}

// passDays advances the clocks of all nodes by so many days as how says. It leaps twice, because many jobs first
// note that something is due, and act at a later run.
func (w *world) passDays(ctx context.Context, s step) error {
	days, err := strconv.Atoi(s.how)
	if err != nil {
		return fmt.Errorf("%w: %v", errStuck, err)
	}
	w.mayBeOut = len(w.upOutside("")) < len(w.centre)
	w.deletedBlob = step{}
	w.forgetLooseSignatures()
	for range 2 {
		if err := w.advanceClocks(ctx, time.Duration(days)*day/2); err != nil {
			return err
		}
	}
	return nil
}

func (w *world) advanceClocks(ctx context.Context, by time.Duration) error {
	w.ahead += by
	if err := setClocks(w.ahead, w.allMachines()...); err != nil {
		return fmt.Errorf("%w: %v", errStuck, err)
	}
	w.http.CloseIdleConnections() // the nodes are closing them
	return w.settle(ctx)
}

// loseFile destroys all copies of an image's top layer at a place, and lets the nodes see that. With how=corrupt a
// scrub finds wrong bytes; otherwise the file is gone after a crash.
func (w *world) loseFile(ctx context.Context, s step) error {
	if err := w.bringBack(ctx, s.at); err != nil {
		return err
	}
	layer, files := buildImage(s.image).topLayer(), map[*machine]string{}
	err := poll(ctx, time.Second, func() error { // a copy may be in transit
		for _, m := range w.machinesAt(s.at) {
			if file := m.findFile(layer); file != "" {
				files[m] = file
			}
		}
		if len(files) == 0 {
			return errors.New("no node there has the file")
		}
		return nil
	})
	if s.how == "corrupt" {
		err = errors.Join(err, corruptFiles(ctx, files, make([]byte, layer.Size)))
	} else {
		for m, file := range files {
			m.stop(syscall.SIGKILL)
			err = errors.Join(err, os.Remove(file))
		}
		err = errors.Join(err, w.bringBack(ctx, s.at))
	}
	for m := range files {
		w.damages = append(w.damages, damage{layer, m, time.Now()})
	}
	return err
}

// corruptFiles overwrites the files, and scrubs until the nodes have discarded them.
func corruptFiles(ctx context.Context, files map[*machine]string, wrong []byte) (err error) {
	var scrubs []func() error
	for m, file := range files {
		err = errors.Join(err, os.Chmod(file, 0o600), os.WriteFile(file, wrong, 0o600))
		scrubs = append(scrubs, func() error {
			if content, _ := os.ReadFile(file); !bytes.Equal(content, wrong) {
				return nil
			}
			return cmp.Or(m.admin.Scrub(ctx), fmt.Errorf("%s keeps a corrupt file", m.Name))
		})
	}
	return errors.Join(err, require(ctx, scrubs...))
}
