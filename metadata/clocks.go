package metadata

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Log time comes from the clocks of successive leaders, and all ages are measured in it. This file
// keeps one wrong clock from expiring data early.

const maxClockSkew = time.Minute // tolerated difference between two clocks

// Machines without a battery may boot with a clock that is years ahead, all alike, until NTP corrects
// it. Log time could never return from there. So a leap of more than maxClockLeap is followed only
// after the clock has insisted on it for leapDelay.
const (
	maxClockLeap = 365 * 24 * time.Hour
	leapDelay    = time.Hour
	// firstPlausibleYear separates real log times from those of a new mesh, or of an unset clock.
	firstPlausibleYear = 2020
)

// clockState has a leader's results from checking its clock against the voters'.
type clockState struct {
	lock.Mutex                 // held while commandTimestamp queries the voters
	distrustUntil time.Time    // most voters disagreed, and are not asked again before this time
	lastStall     logTimeStall // the last time that log time was held back

	leapSeenAt atomic.Pointer[time.Time] // since when the clock has been maxClockLeap ahead; nil if it is not
}

// logTimeStall records a write for which log time was held back, because the leader's clock was not
// trusted.
type logTimeStall struct {
	logTime   time.Time
	wallTime  time.Time // this node's clock, which may have been wrong
	monotonic time.Time // for measuring elapsed time independently of the wall clock
}

// maxLogTimeLag returns how far log time may be behind the clock while nothing is written.
func (t Timing) maxLogTimeLag() time.Duration { return t.LinkAge / 24 }

// clockRecheckDelay returns how long log time stands still after the voters have failed to confirm the
// leader's clock. Meanwhile no garbage is collected, and no blob is recorded as lost.
func (t Timing) clockRecheckDelay() time.Duration { return min(time.Minute, t.maxLogTimeLag()) }

// commandTimestamp returns the timestamp for a new command. Log time advances to these timestamps and never
// goes back, so a clock far ahead of log time is used only if most voters agree with that clock. Otherwise
// the current log time is returned, and log time stands still until this node's clock is corrected or another
// node leads.
func (c *Catalog) commandTimestamp(ctx context.Context) time.Time {
	ahead := func(now time.Time) bool { return now.Sub(c.LogTime()) >= c.cfg.Timing.maxLogTimeLag() }
	if now := c.cfg.Now(); !ahead(now) {
		return now
	}
	c.clock.Lock()
	defer c.clock.Unlock()
	now := c.cfg.Now()
	if !ahead(now) { // another command advanced log time while this one waited for the lock
		return now
	}
	if time.Now().After(c.clock.distrustUntil) {
		// The result also holds for later commands, so a client that goes away must not fail the check.
		ctx, stop := c.tasks.WithShutdown(context.WithoutCancel(ctx))
		defer stop()
		if c.checkClockQuorum(ctx, now) == nil {
			return now
		}
		c.clock.distrustUntil = time.Now().Add(c.cfg.Timing.clockRecheckDelay())
	}
	logged := c.LogTime()
	c.clock.lastStall = logTimeStall{logTime: logged, wallTime: now.Round(0), monotonic: time.Now()}
	return logged
}

// verifyClock returns nil if most voters agree with this node's clock. In that case it also ends any period
// of distrust in the clock, so that log time can advance again immediately.
func (c *Catalog) verifyClock(ctx context.Context) error {
	err := c.checkClockQuorum(ctx, c.cfg.Now())
	if err == nil {
		c.clock.Lock()
		defer c.clock.Unlock()
		c.clock.distrustUntil = time.Time{}
	}
	return err
}

// expiryBaseTime returns the time against which an expiry pass measures ages: the earlier of log
// time and the clock. Records written during a stall carry the stalled time, and look old once log
// time jumps forward. So the stalled time is returned until LinkAge has passed since the stall, by
// either the wall clock or the monotonic clock.
func (c *Catalog) expiryBaseTime(ctx context.Context) (time.Time, error) {
	at, err := c.SyncTime(ctx)
	if err != nil {
		return at, err
	}
	now := c.cfg.Now()
	if now.Before(at) {
		at = now
	}
	c.clock.Lock()
	defer c.clock.Unlock()
	s, age := c.clock.lastStall, c.cfg.Timing.LinkAge
	if s.logTime.Before(at) && time.Since(s.monotonic) < age && now.Round(0).Sub(s.wallTime) < age {
		at = s.logTime
	}
	return at, nil
}

// checkClockQuorum returns nil if a majority of the voters, counting this node, have clocks within
// maxClockSkew of now. It fails without asking them if checkClockLeap finds that the clock has just jumped
// far ahead.
func (c *Catalog) checkClockQuorum(ctx context.Context, now time.Time) error {
	if err := c.checkClockLeap(now); err != nil {
		return err
	}
	voters, _ := c.votersAndNonVoters()
	ctx, cancel := context.WithTimeout(ctx, c.responseTimeout(voters...))
	defer cancel()
	answers := make(chan error, len(voters))
	for _, id := range voters {
		if id == c.cfg.ID {
			answers <- nil
			continue
		}
		if !c.tasks.Go(func(context.Context) { answers <- c.checkMemberClock(ctx, id, now) }) {
			return errClosed
		}
	}
	agree := 0
	var errs []error
	for range voters {
		if err := <-answers; err != nil {
			c.log.Warn("could not confirm a voter's clock", "error", err)
			errs = append(errs, err)
			continue
		}
		agree++
		if agree > len(voters)/2 {
			return nil
		}
	}
	return oci.ErrUnavailable.Because("the clocks of most voters differ from this node's").Wrap(errors.Join(errs...))
}

// checkClockLeap returns an error if now is more than maxClockLeap ahead of log time. Once such a jump has
// lasted for leapDelay, it is accepted.
func (c *Catalog) checkClockLeap(now time.Time) error {
	logged := c.LogTime()
	if logged.Year() < firstPlausibleYear || now.Sub(logged) <= maxClockLeap {
		c.clock.leapSeenAt.Store(nil)
		return nil
	}
	seenAt := time.Now()
	if earlier := c.clock.leapSeenAt.Load(); earlier != nil {
		seenAt = *earlier
	}
	c.clock.leapSeenAt.Store(&seenAt)
	if time.Since(seenAt) >= leapDelay {
		return nil
	}
	return oci.ErrUnavailable.Because("this node's clock is more than a year ahead of the last change, and is not trusted for an hour")
}

// checkMemberClock returns an error if the clock of member id differs from this node's by more than
// maxClockSkew. To allow for latency, the lower bound is relative to now, and the upper bound to the arrival
// of the response. now was read before the request, and is the time that expiry will use.
func (c *Catalog) checkMemberClock(ctx context.Context, id string, now time.Time) error {
	theirs, err := c.fetchMemberTime(ctx, id)
	answered := c.cfg.Now()
	if err != nil {
		return err
	}
	switch {
	case theirs.Before(now.Add(-maxClockSkew)):
		return fmt.Errorf("the clock of member %s is %v behind", id, now.Sub(theirs).Round(time.Second))
	case theirs.After(answered.Add(maxClockSkew)):
		return fmt.Errorf("the clock of member %s is %v ahead", id, theirs.Sub(answered).Round(time.Second))
	}
	return nil
}

// Clocks returns, by UUID, how far the clocks of the given members are ahead of the voters' median.
// Members that do not answer are omitted, and the result is nil if no voter answers. The precision
// depends on the round-trip time.
func (c *Catalog) Clocks(ctx context.Context, ids []string) map[string]time.Duration {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return nil
	}
	defer leave()
	voters, _ := c.votersAndNonVoters()
	asked := slices.Compact(slices.Sorted(slices.Values(slices.Concat(voters, ids))))
	answers, _ := peer.Gather(ctx, asked, nil, c.cfg.Timing.Proof, c.measureClockOffset)
	ahead := map[string]time.Duration{} // offsets from this node's clock
	for _, a := range answers {
		ahead[a.Member] = a.Value
	}
	var voterOffsets []time.Duration
	for _, id := range voters {
		if offset, ok := ahead[id]; ok {
			voterOffsets = append(voterOffsets, offset)
		}
	}
	if len(voterOffsets) == 0 {
		return nil
	}
	slices.Sort(voterOffsets)
	median := voterOffsets[(len(voterOffsets)-1)/2]
	for id := range ahead {
		ahead[id] -= median
	}
	maps.DeleteFunc(ahead, func(id string, _ time.Duration) bool { return !slices.Contains(ids, id) })
	return ahead
}

// measureClockOffset returns how far the clock of member id is ahead of this node's.
func (c *Catalog) measureClockOffset(ctx context.Context, id string) (time.Duration, error) {
	if id == c.cfg.ID {
		return 0, nil
	}
	asked := c.cfg.Now()
	theirs, err := c.fetchMemberTime(ctx, id)
	answered := c.cfg.Now()
	return theirs.Sub(asked.Round(0).Add(answered.Sub(asked) / 2)), err
}

func (c *Catalog) fetchMemberTime(ctx context.Context, id string) (time.Time, error) {
	var out clockMessage
	err := c.post(ctx, id, "/metadata/clock", nil, &out)
	return time.Unix(0, out.Now), err
}

// SyncTime calls Sync and returns the log time. Log time stands still while nothing is written. If
// it lags this node's clock by more than maxLogTimeLag (an hour by default), SyncTime first advances it
// with an empty command.
func (c *Catalog) SyncTime(ctx context.Context) (time.Time, error) {
	if err := c.Sync(ctx); err != nil {
		return time.Time{}, err
	}
	behind := c.cfg.Now().Sub(c.LogTime())
	if behind > c.cfg.Timing.maxLogTimeLag() {
		if err := c.advanceLogTime(ctx); err != nil {
			return time.Time{}, err
		}
	}
	return c.LogTime(), nil
}

// advanceLogTime commits a command that changes nothing else.
func (c *Catalog) advanceLogTime(ctx context.Context) error {
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_Expire{Expire: &wire.Expire{}}})
	return wrapWrite("advance log time", err)
}

// LogTime returns this replica's log time, in which ages are measured. Read it before storing a
// blob, and pass it to the call that links the blob.
func (c *Catalog) LogTime() time.Time { return c.state.Now() }
