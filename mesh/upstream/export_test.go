package upstream

import (
	"errors"
	"time"
)

// RetryAfter returns the remaining wait that the registry requested in the response behind err, or
// 0.
func RetryAfter(err error) time.Duration {
	if a := (*statusError)(nil); errors.As(err, &a) && !a.retryAt.IsZero() {
		return max(0, time.Until(a.retryAt))
	}
	return 0
}
