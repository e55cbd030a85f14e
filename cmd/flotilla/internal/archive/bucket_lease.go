package archive

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/lock"
)

const (
	leaseRenewalInterval = 15 * time.Second
	leaseTTL             = 2 * time.Minute // since the last renewal
	leasePollInterval    = 2 * time.Second // between attempts to take the lease; jitter of up to 100 % separates two commands
	releaseTimeout       = 10 * time.Second
	prepareTimeout       = 90 * time.Second // the next backup continues that work
)

// bucketLease is the lock of a bucketStore. A command writes an object locksDir/OWNER.NUMBER, and has the lock if a
// listing then shows none of another owner. It deletes those that have expired, and lists again.
//
// A renewal writes the next number, and succeeds if a listing then still shows the previous one. So either the holder
// sees that its lock was taken, or the other command sees the renewal, whatever their clocks say.
type bucketLease struct {
	store        *bucketStore
	owner        string
	stopRenewals context.CancelFunc
	renewals     sync.WaitGroup

	mu        lock.Mutex
	written   int       // the number of the newest object
	confirmed string    // the object of the last successful renewal
	renewedAt time.Time // when that renewal began
	expiries  sync.Map  // has as its keys the *time.Timer that ends each running change of runUntilExpiry
}

// lock waits until another command's lease ends or expires, and returns errLocked if it is renewed instead.
func (s *bucketStore) lock(ctx context.Context) (storeLock, error) {
	rivals := rivalLeases{}
	for isFirst := true; ; isFirst = false {
		lease := &bucketLease{store: s, owner: rand.Text()} // a new owner, so that a second attempt does not look like a renewal
		isHeld, err := lease.tryAcquire(ctx, rivals)
		if isHeld {
			lease.startRenewals(ctx)
			s.lease = lease
			return lease, nil
		}
		cleanUpErr := lease.cleanUp(ctx)
		if err := cmp.Or(err, cleanUpErr); err != nil {
			return nil, err
		}
		if isFirst {
			s.warn(fmt.Sprintf("%s is locked; waiting up to %v to see whether that %s still runs", s, leaseTTL, s.messageTerms().operation))
		}
		if !backoff.Sleep(ctx, leasePollInterval+mathrand.N(leasePollInterval)) {
			return nil, context.Cause(ctx)
		}
	}
}

func (s *bucketStore) runUnlocked(change func() error) error {
	s.isUnlocked = true
	defer func() { s.isUnlocked = false }()
	return change()
}

// runWhileLocked runs a change that must not reach the bucket under the lock of another command.
func (s *bucketStore) runWhileLocked(ctx context.Context, change func(context.Context) error) error {
	if s.isUnlocked {
		return change(ctx)
	}
	return s.lease.runWhileHeld(ctx, change)
}

// rivalLeases records when a waiting command first saw each object of another lease.
type rivalLeases map[string]time.Time

// observe records the objects of a listing, and reports whether one renews a lease of an earlier listing.
func (r rivalLeases) observe(objects map[string]time.Time) (isRenewed bool) {
	isKnownOwner := map[string]bool{}
	for name := range r {
		isKnownOwner[parseLeaseOwner(name)] = true
	}
	for name := range objects {
		if r[name].IsZero() {
			r[name] = time.Now()
			isRenewed = isRenewed || isKnownOwner[parseLeaseOwner(name)]
		}
	}
	return isRenewed
}

func parseLeaseOwner(name string) string {
	owner, _, _ := strings.Cut(strings.TrimPrefix(name, locksDir+"/"), ".")
	return owner
}

func (l *bucketLease) tryAcquire(ctx context.Context, rivals rivalLeases) (isHeld bool, err error) {
	l.renewedAt = time.Now()
	l.confirmed, err = l.writeNextObject(ctx)
	if err != nil {
		return false, err
	}
	for range 2 { // the second listing follows the deletion of expired leases
		objects, err := l.listWithOwnObject(ctx)
		if err != nil {
			return false, err
		}
		serverTime, isListed := objects[l.confirmed]
		if !isListed {
			return false, fmt.Errorf("%s cannot be locked, because its server does not list an object that it has just stored", l.store)
		}
		delete(objects, l.confirmed)
		if len(objects) == 0 {
			return true, nil
		}
		if rivals.observe(objects) {
			return false, errLocked
		}
		for name, modified := range objects {
			if max(serverTime.Sub(modified), time.Since(rivals[name])) <= leaseTTL {
				return false, nil
			}
		}
		for name := range objects {
			if err := l.store.deleteObject(ctx, name); err != nil {
				return false, err
			}
		}
	}
	return false, errLocked
}

func (l *bucketLease) writeNextObject(ctx context.Context) (name string, _ error) {
	l.written++
	name = fmt.Sprintf("%s/%s.%d", locksDir, l.owner, l.written)
	return name, l.writeObject(ctx, name)
}

func (l *bucketLease) writeObject(ctx context.Context, name string) error {
	return l.store.putObject(ctx, name, []byte("flotilla backup is writing to this directory\n"))
}

// listWithOwnObject lists the leases before this one is held. If its object is missing, it writes that once more: a server
// with real directories may lose an object while it removes the directory that the last lease has left empty.
func (l *bucketLease) listWithOwnObject(ctx context.Context) (map[string]time.Time, error) {
	objects, err := l.store.listLeaseObjects(ctx)
	if _, isListed := objects[l.confirmed]; isListed || err != nil {
		return objects, err
	}
	if err := l.writeObject(ctx, l.confirmed); err != nil {
		return nil, err
	}
	return l.store.listLeaseObjects(ctx)
}

// listLeaseObjects returns when each object of a lease was written, by the server's clock.
func (s *bucketStore) listLeaseObjects(ctx context.Context) (map[string]time.Time, error) {
	objects := map[string]time.Time{}
	for object, err := range s.listObjects(ctx, locksDir+"/") {
		if err != nil {
			return nil, err
		}
		if path.Dir(object.Key) == locksDir {
			objects[object.Key] = object.LastModified
		}
	}
	return objects, nil
}

func (l *bucketLease) startRenewals(ctx context.Context) {
	ctx, l.stopRenewals = context.WithCancel(ctx)
	l.renewals.Go(func() {
		for backoff.Sleep(ctx, leaseRenewalInterval) {
			if errors.Is(l.sync(ctx), errLeaseLost) { // the next commit or deletion reports it
				return
			}
		}
	})
}

var errLeaseLost = errors.New("the lock expired during an interruption")

var errLeaseExpired = errors.New("the lock could not be renewed in time")

// runWhileHeld cancels change once the lease may have expired, so that no late attempt reaches the bucket under the
// lock of another command. It calls change again if a renewal then shows that no other has taken the lock.
func (l *bucketLease) runWhileHeld(ctx context.Context, change func(context.Context) error) error {
	var firstExpiry time.Time
	for {
		if err := l.renewIfOlder(ctx, leaseRenewalInterval); err != nil {
			return err
		}
		err := l.runUntilExpiry(ctx, change)
		if !errors.Is(err, errLeaseExpired) {
			return err
		}
		if firstExpiry.IsZero() {
			firstExpiry = time.Now()
		} else if time.Since(firstExpiry) > l.store.retry.timeout+leaseTTL { // even renewals that succeed take too long
			return err
		}
	}
}

// runUntilExpiry returns errLeaseExpired if it has cancelled change, or was too late to call it.
func (l *bucketLease) runUntilExpiry(ctx context.Context, change func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	l.mu.Lock()
	remaining := leaseTTL - time.Since(l.renewedAt)
	expiry := time.AfterFunc(remaining, func() { cancel(errLeaseExpired) })
	l.expiries.Store(expiry, true)
	l.mu.Unlock()
	defer l.expiries.Delete(expiry)
	defer expiry.Stop()

	if remaining <= 0 { // the renewal had to wait for the end of an outage
		return errLeaseExpired
	}
	err := change(ctx)
	if err != nil && errors.Is(context.Cause(ctx), errLeaseExpired) {
		return fmt.Errorf("%w: %w", errLeaseExpired, err)
	}
	return err
}

// renewIfOlder renews the lease unless that was done within maxAge.
func (l *bucketLease) renewIfOlder(ctx context.Context, maxAge time.Duration) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	began := time.Now()
	// The monotonic clock stops while the machine is suspended, and the wall clock can be set back.
	if max(began.Sub(l.renewedAt), began.Round(0).Sub(l.renewedAt)) < maxAge {
		return nil
	}
	name, err := l.writeNextObject(ctx)
	if err != nil {
		return err
	}
	objects, err := l.store.listLeaseObjects(ctx)
	if err != nil {
		return err
	}
	if _, isListed := objects[l.confirmed]; !isListed {
		return fmt.Errorf("%s: %w, and another %s has taken it: repeat the command", l.store, errLeaseLost, l.store.messageTerms().operation)
	}
	replaced := l.confirmed
	l.confirmed = name
	l.renewedAt = began
	for key := range l.expiries.Range {
		if expiry := key.(*time.Timer); expiry.Stop() {
			expiry.Reset(leaseTTL - time.Since(began))
		}
	}

	ctx, cancel := context.WithTimeout(ctx, releaseTimeout) // the next renewal must not wait for this
	defer cancel()
	_ = l.store.deleteObject(ctx, replaced) // cleanUp tries again
	return nil
}

// prepare only warns, because a key that may not list uploads can still make backups.
func (l *bucketLease) prepare(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()
	if err := l.store.abortBrokenUploads(ctx); err != nil {
		l.store.warn(fmt.Sprintf("the uploads of interrupted %ss may still take up space: %v", l.store.messageTerms().operation, err))
	}
	return nil
}

func (l *bucketLease) sync(ctx context.Context) error {
	return l.renewIfOlder(ctx, 0)
}

func (l *bucketLease) release(ctx context.Context) error {
	l.stopRenewals()
	l.renewals.Wait()
	return l.cleanUp(ctx)
}

// cleanUp aborts the store's upload and deletes the objects of this lease, also after ctx has ended.
func (l *bucketLease) cleanUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	l.store.abortUnfinished(ctx)
	objects, err := l.store.listLeaseObjects(ctx)
	for name := range objects {
		if parseLeaseOwner(name) == l.owner {
			err = cmp.Or(err, l.store.deleteObject(ctx, name))
		}
	}
	return err
}
