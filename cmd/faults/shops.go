package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	office     = 4                // nodes of the head office, the first ones
	calmFor    = 5 * time.Second  // the votes have found their place when they have stayed there for so long
	nightLimit = 10 * time.Second // for a push at the head office while the shops are off: an election and its second round
)

// zoneOf puts the first nodes into the head office and each other one into a
// shop of its own.
func zoneOf(number int) string {
	if number <= office {
		return "office"
	}
	return fmt.Sprint("shop", number-office)
}

// weightOf gives every other shop a weight, the least that there is.
func weightOf(number int) int {
	if number <= office {
		return 16
	}
	return number % 2
}

// shops: at night all shops go off at once. The head office, which is whole, goes
// on taking pushes.
func shops(ctx context.Context, w *world, _ options) error {
	// The shops may vote, so the default would spread the votes over them.
	if err := w.changeSetting(ctx, w.mesh[0], "survive", "node"); err != nil {
		return err
	}
	if err := w.settle(ctx); err != nil {
		return err
	}
	atOffice := slices.Clone(w.mesh[:office])
	repo, tag := w.key(0)
	for k, n := range atOffice {
		if err := w.push(ctx, n, w.image(k, repo, 2000), tag); err != nil {
			return err
		}
	}
	for _, n := range w.except(atOffice...) {
		n.Kill()
	}
	off := time.Now()
	var longest time.Duration
	for k := office; time.Since(off) < 2*nightLimit && ctx.Err() == nil; k++ {
		n := atOffice[k%office]
		begun := time.Now()
		limited, cancel := context.WithTimeout(ctx, nightLimit) // a request too may last no longer
		err := w.push(limited, n, w.image(k, repo, 2000), tag)
		cancel()
		if ctx.Err() != nil {
			break
		}
		w.report.add(func(r *report) { r.night++ })
		longest = max(longest, time.Since(begun))
		if err != nil {
			w.fail("night", "%s takes no push while the shops are off: %v", n.Name, err)
			break
		}
		if k >= 3*office && time.Since(off) > calmFor {
			break
		}
	}
	w.say("  with all shops off a push at the head office took %.1f s at most", longest.Seconds())
	_, err := w.recover(ctx)
	return err
}

// settle waits until the votes have found their place.
func (w *world) settle(ctx context.Context) error {
	var now string
	since := time.Now()
	err := await(ctx, time.Minute, "the votes stay where they are", func() bool {
		var names []string
		for _, n := range w.voters(ctx, w.mesh[0]) {
			names = append(names, n.Name+" of "+n.Zone)
		}
		if voters := strings.Join(names, ", "); voters != now || len(names) < 3 {
			now = voters
			since = time.Now()
		}
		return time.Since(since) > calmFor
	})
	w.say("  who votes: %s", now)
	return err
}
