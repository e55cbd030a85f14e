package edge

import (
	"errors"
	"fmt"
	"testing"
)

func TestOnlyTheCentresRejectionIsARefusal(t *testing.T) {
	t.Parallel()
	answer := func(status int) error { return &statusError{status: status, message: "no"} }
	enrolled := credentials{name: "shop"}
	for name, row := range map[string]struct {
		link linkState
		want bool
	}{
		"no attempt yet":                    {linkState{}, false},
		"an unknown token":                  {linkState{pollErr: answer(403)}, true},
		"a name that is taken":              {linkState{pollErr: answer(409)}, true},
		"a busy centre":                     {linkState{pollErr: answer(429)}, false},
		"a centre without a quorum":         {linkState{pollErr: answer(503)}, false},
		"a proxy's refusal":                 {linkState{pollErr: &statusError{status: 403}}, false},
		"a request that timed out":          {linkState{pollErr: fmt.Errorf("%w: %w", errCut, answer(408))}, false},
		"no link":                           {linkState{pollErr: connectError{errors.New("no route")}}, false},
		"a revoked site":                    {linkState{as: enrolled, isRevoked: true}, true},
		"a failed poll of an enrolled site": {linkState{as: enrolled, pollErr: answer(400)}, false},
	} {
		if got := row.link.isRefused(); got != row.want {
			t.Errorf("%s counts as a refusal: %v, want %v", name, got, row.want)
		}
	}
}
