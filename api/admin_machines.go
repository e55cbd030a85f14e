package api

import (
	"errors"
	"net/http"
	"net/url"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const maxMachineReportSize = 512 << 10

// requireMachineAccount allows administrators, and the accounts in the setting machineAccounts. The right to pull is not
// enough, because a reported image takes disk space that eviction cannot free. It needs no quorum.
func (s *server) requireMachineAccount(h handler) handler {
	return s.branchOnOperatorToken(h, func(w http.ResponseWriter, r *http.Request) error {
		state := requestStateFrom(r)
		state.authorize = func() error { return s.addAuthChallenge(w, r, s.checkMayReport(r)) }
		if err := s.syncAndAuthenticate(state, w, r, "report", false); err != nil {
			return s.addAuthChallenge(w, r, err)
		}
		if err := state.authorize(); err != nil {
			return err
		}
		return h(w, r)
	})
}

func (s *server) checkMayReport(r *http.Request) error {
	p := requestStateFrom(r).principal
	if s.Auth.IsOpenTo(r) || s.Auth.Allow(p, "", auth.Admin) == nil {
		return nil
	}
	if p.Anonymous() {
		return s.refuseAnonymous()
	}
	current, err := s.currentHousekeeping()
	if err != nil {
		return err
	}
	if !slices.Contains(current.ListMachineAccounts(), p.Name()) {
		return oci.ErrDenied.Because("%s may not report the images that Kubernetes nodes run; an administrator can add it to the setting machineAccounts", p.Name())
	}
	return s.Auth.Enter(p)
}

// recordMachineReport handles POST /flotilla/v1/machines.
func (s *server) recordMachineReport(w http.ResponseWriter, r *http.Request) error {
	var report admin.MachineReport
	if err := decodeJSONBodyUpTo(r, maxMachineReportSize, &report); err != nil {
		return err
	}
	state := requestStateFrom(r)
	pull := r.Clone(r.Context())
	err := s.Admin.Machines.RecordReport(state.accountName, report, func(host, name string) (string, error) {
		pull.URL.RawQuery = url.Values{"ns": {host}}.Encode()
		repo, err := s.resolveRepository(w, pull, name)
		if errors.Is(err, oci.ErrNameUnknown) {
			return "", oci.ErrNameUnknown.Because("the mesh has no upstream %s", host)
		} else if err != nil || state.isOperator {
			return repo, err
		}
		return repo, s.Auth.Allow(state.principal, repo, auth.Pull)
	})
	return writeAccepted(w, err)
}

// listMachines handles GET /flotilla/v1/machines. Clients other than administrators and auditors get the whole
// summary, but only their own machines, and the images that they may pull or have reported.
func (s *server) listMachines(w http.ResponseWriter, r *http.Request) error {
	if err := s.Auth.Prove(r.Context(), false); err != nil {
		return err
	}
	list, err := s.Admin.Machines.ListMachines(r.Context())
	if err != nil {
		return err
	}
	if state := requestStateFrom(r); !state.isOperator && !s.Auth.IsOpenTo(r) && s.Auth.Allow(state.principal, "", auth.Audit) != nil {
		list.Machines = slices.DeleteFunc(slices.Clone(list.Machines), func(m admin.MachineStatus) bool { return m.Account != state.accountName })
		list.Images = slices.DeleteFunc(slices.Clone(list.Images), func(i admin.RunningImageStatus) bool {
			if i.Repository == "" {
				return i.Account != state.accountName
			}
			return s.Auth.Allow(state.principal, i.Repository, auth.Pull) != nil
		})
		for i := range list.Images {
			list.Images[i].Machines = nil
			list.Images[i].Pods = nil
		}
	}
	list.Machines, list.Images = emptyIfNil(list.Machines), emptyIfNil(list.Images)
	return writeJSON(w, http.StatusOK, list)
}
