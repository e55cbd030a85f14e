package edge

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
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
		"the last client error":             {linkState{pollErr: answer(499)}, true},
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

func TestASiteIsCompleteOnlyIfNothingElseDescribesIt(t *testing.T) {
	t.Parallel()
	as, contact, cut := credentials{name: "shop"}, time.Unix(1, 0), errors.New("cut")
	connected := linkState{as: as, lastContact: contact}
	stopped := func(reason sitelist.Reason) sitelist.Report { return sitelist.Report{Reason: reason, Message: "why"} }
	for name, row := range map[string]struct {
		link           linkState
		report         sitelist.Report
		isUnknown      bool
		state, problem string
	}{
		"complete":            {link: connected, state: admin.EdgeComplete},
		"not enrolled":        {link: linkState{lastContact: contact, pollErr: cut}, state: admin.EdgeEnrolling, problem: "cut"},
		"revoked":             {link: linkState{as: as, lastContact: contact, isRevoked: true}, state: admin.EdgeRevoked, problem: "edge add shop"},
		"a failed poll":       {link: linkState{as: as, lastContact: contact, pollErr: cut}, state: admin.EdgeDisconnected, problem: "cut"},
		"no contact yet":      {link: linkState{as: as}, state: admin.EdgeDisconnected},
		"held":                {link: connected, report: stopped(sitelist.ReasonHeld), state: admin.EdgeHeld, problem: "why"},
		"outside its window":  {link: connected, report: stopped(sitelist.ReasonWindow), state: admin.EdgeWaiting, problem: "why"},
		"beyond its budget":   {link: connected, report: stopped(sitelist.ReasonBudget), state: admin.EdgeWaiting, problem: "why"},
		"staged":              {link: connected, report: stopped(sitelist.ReasonStaged), state: admin.EdgeStaged},
		"staged, not checked": {link: connected, report: stopped(sitelist.ReasonStaged), isUnknown: true, state: admin.EdgeCopying},
		"not checked":         {link: connected, isUnknown: true, state: admin.EdgeCopying},
		"an earlier list":     {link: connected, report: sitelist.Report{Current: "new", Complete: "old"}, state: admin.EdgeCopying},
		"an unusable list": {
			link:   linkState{as: as, lastContact: contact, pollErr: unusableListError{cut}},
			report: stopped("other"), state: admin.EdgeFailing, problem: "why",
		},
	} {
		state, problem := decideState(row.link, row.report, !row.isUnknown)
		if state != row.state || !strings.Contains(problem, row.problem) || (problem == "") != (row.problem == "") {
			t.Errorf("%s: the state is %q, because %q; want %q, because %q", name, state, problem, row.state, row.problem)
		}
	}
}
