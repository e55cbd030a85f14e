package api

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/flotilla-registry/flotilla/api/web"
)

// serveAccessPage handles GET /access?who=&what=. It shows the accounts and the access policy, and
// checks what the account who may do to the repository what.
func (s *server) serveAccessPage(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	view := web.Access{Frame: s.newPageFrame(r, "Access"), Who: truncateForLog(strings.TrimSpace(q.Get("who"))), What: truncateForLog(strings.TrimSpace(q.Get("what")))}
	view.Here = "/access"
	if s.Auth.Open() {
		return s.pages.Write(w, http.StatusOK, view)
	}
	accounts, err := s.Auth.Accounts()
	if err != nil {
		return err
	}
	for _, a := range accounts {
		view.All = append(view.All, web.Account{Name: a.Name, Kind: string(a.Kind), Admin: a.Admin, Broken: a.Broken, Expires: a.Expires})
	}
	d, _, err := s.Auth.Document()
	if err != nil {
		return err
	}
	for i, rule := range d.Rules {
		view.Rules = append(view.Rules, web.Rule{Number: i + 1, Who: rule.Who, Repositories: rule.Repositories, Allow: rule.Allow})
	}
	view.Anonymous = d.Anonymous.Pull
	for _, one := range d.Immutable {
		view.Immutable = append(view.Immutable, web.Immutable(one))
	}
	if view.What != "" {
		s.addPermissionCheck(&view)
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// addPermissionCheck adds what the account may do to the repository and which rule decides, or the
// error that prevented the check.
func (s *server) addPermissionCheck(view *web.Access) {
	decided, err := s.Auth.Decide(view.Who, view.What)
	view.Answer = &web.Answer{Allow: decided.Allow}
	switch {
	case err != nil:
		view.Answer.Why = toClientError(err).Message
	case decided.Admin:
		view.Answer.Why = view.Who + " is an administrator."
	case decided.Rule >= 0:
		view.Answer.Why = "Rule " + strconv.Itoa(decided.Rule+1) + " decides."
		view.Rules[decided.Rule].Decides = true
	case len(decided.Allow) > 0:
		view.Answer.Why = "Every client may."
	default:
		view.Answer.Why = "No rule names both."
	}
}

const maxShownSyncFailures = 5

// serveUpstreamsPage handles GET /upstreams.
func (s *server) serveUpstreamsPage(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Admin.Upstreams(r.Context())
	if err != nil {
		return err
	}
	view := web.Upstreams{Frame: s.newPageFrame(r, "Upstreams")}
	view.Here, view.Every = "/upstreams", meshRefreshSeconds
	for _, u := range all {
		row := web.Upstream{Host: u.Host, URL: u.URL, Coordinator: u.Coordinator, State: "reachable", At: u.At, Today: u.BytesToday}
		switch {
		case u.Removed:
			row.State = "removed; what is here is still served"
		case u.Adopting:
			row.State = "being taken over: cached layers get their copies"
		case u.TakenOver:
			row.State = "taken over: this registry answers for it"
		case u.Offline:
			row.State = "offline: not asked"
		case !u.Reachable:
			row.State, row.Trouble, row.Answer = "unreachable", true, truncateForDisplay(u.Answer)
		case u.At.IsZero():
			row.State = "not asked yet"
		}
		if u.NeedsLogin && !u.TakenOver && !row.Trouble {
			row.State, row.Trouble = row.State+"; only for clients that log in", !u.ExpectLogin
		}
		if u.PullsLeft != nil {
			row.PullsLeft = strconv.FormatInt(*u.PullsLeft, 10)
		}
		view.Upstreams = append(view.Upstreams, row)
	}
	status, err := s.Admin.SyncStatus(r.Context())
	if err != nil {
		return err
	}
	for _, one := range status.Syncs {
		row := web.Sync{
			Repositories: one.Repo, Tags: one.DescribeTags(), Platforms: one.Platforms, State: one.State, Trouble: one.IsBehind(),
			Why: truncateForDisplay(one.Why), Done: one.TagsDone, Of: one.Tags, Succeeded: one.Succeeded, Next: one.Next,
		}
		for _, f := range one.Failures[:min(len(one.Failures), maxShownSyncFailures)] {
			name := f.Repo
			if f.Tag != "" {
				name += ":" + f.Tag
			}
			row.Failures = append(row.Failures, truncateForDisplay(name+": "+f.Why))
		}
		view.Syncs = append(view.Syncs, row)
	}
	return s.pages.Write(w, http.StatusOK, view)
}
