package auth

import "time"

// A machine without a battery boots with a clock in the past, at which an expired account would be
// valid again. So expiry is also judged by times that are known to have passed. These can be wrong
// too, after a boot with a clock far ahead, and must not lock out valid accounts then.

// maxClockSetback is how far an ExpiryMark may be ahead of a plausible clock. A mark that is further
// ahead was made by a wrong clock.
const maxClockSetback = 365 * 24 * time.Hour

// ExpiryMark records that this node has seen accounts expire. The node stores it across restarts.
type ExpiryMark struct {
	At time.Time `json:"at"`
	// Revision is the newest revision among these accounts. The mark does not apply to later ones, so
	// rotating a robot undoes a wrong mark.
	Revision uint64 `json:"revision"`
}

// isCreatedAfter reports whether the account is newer than now by more than clocks may differ. The
// clock that gave now is then behind.
func (acc *account) isCreatedAfter(now time.Time) bool {
	return now.Add(clockLeeway).Before(acc.createdAt)
}

// nowForAccountExpiry returns the current time for checking whether acc has expired. The result may be later
// than the local clock, so that setting the clock back does not revive an expired account.
func (a *Authority) nowForAccountExpiry(acc *account) time.Time {
	now := a.now()
	if acc.expiresAt.IsZero() {
		return now
	}
	isClockWrong := acc.isCreatedAfter(now)
	if mark := a.expiryMark.Load(); mark.At.After(now) && acc.revision <= mark.Revision && (isClockWrong || mark.At.Sub(now) <= maxClockSetback) {
		now = mark.At
	}
	if isClockWrong && a.logTime != nil {
		if logged := a.logTime(); logged.After(now) {
			return logged
		}
	}
	return now
}

// MarkExpiredAccounts updates the ExpiryMark if an account has expired that it does not cover, and
// returns it for the caller to store. Call it periodically.
//
// A clock that is behind at a boot has lost its time, but one that is set back while the node runs
// has been corrected. The second voids a mark that lies ahead, unless the new time is older than all accounts.
func (a *Authority) MarkExpiredAccounts() (mark ExpiryMark, hasChanged bool) {
	old := *a.expiryMark.Load()
	now := a.now()
	s, err := a.currentSnapshot()
	if err != nil {
		return old, false
	}
	mark = ExpiryMark{At: now.UTC()}
	wasSetBack := now.Add(clockLeeway).Unix() < a.lastMarkedAt.Swap(now.Unix())
	isCorrected := false
	isOldMarkWrong := old.At.Sub(now) > maxClockSetback // it would take effect once the clock comes near it
	for _, acc := range s.accounts {
		if acc.isCreatedAfter(now) {
			isOldMarkWrong = false // the clock itself is wrong
		} else if wasSetBack && old.At.After(now) {
			isCorrected = true
		}
		if !acc.expiresAt.IsZero() && !now.Before(acc.expiresAt) {
			mark.Revision = max(mark.Revision, acc.revision)
			hasChanged = hasChanged || acc.revision > old.Revision || acc.expiresAt.After(old.At)
		}
	}
	if !hasChanged && !isCorrected && (!isOldMarkWrong || len(s.accounts) == 0) {
		return old, false
	}
	a.expiryMark.Store(&mark)
	return mark, true
}
