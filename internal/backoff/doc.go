// Package backoff limits the calls to members that have been down for long, which would
// otherwise be much of the traffic of an idle mesh. The delay only affects how soon the
// caller notices a return: a member that starts, or that was cut off, calls the others itself.
//
// [Exponential] computes the growing delays of any retry loop, and [Sleep] is its cancellable pause. [Wake] ends the
// wait of a loop early.
package backoff
