package auth

import (
	"errors"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Refusals counts the password logins that this node has refused, by reason. Requests without
// credentials are not counted, because every client starts with one.
type Refusals struct {
	Password uint64 // wrong name or password
	Account  uint64 // correct password, but the account has expired or cannot be parsed
	Limit    uint64 // too many wrong passwords, or too many concurrent logins
	Token    uint64 // a workload's token that is expired, or that no trust entry accepts
}

// refusalCounters holds the live counters behind Refusals.
type refusalCounters struct{ password, account, limit, token atomic.Uint64 }

// countIfRefused increments the counter for err, if err is a refusal.
func (c *refusalCounters) countIfRefused(err error) {
	switch {
	case errors.Is(err, oci.ErrTooManyRequests):
		c.limit.Add(1)
	case err == errWrongPassword:
		c.password.Add(1)
	case errors.Is(err, oci.ErrUnauthorized):
		c.account.Add(1)
	}
}

// Refusals returns the number of logins refused since this process started.
func (a *Authority) Refusals() Refusals {
	return Refusals{Password: a.refusals.password.Load(), Account: a.refusals.account.Load(), Limit: a.refusals.limit.Load(), Token: a.refusals.token.Load()}
}
