package api

import (
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
)

// serveAccessPage handles GET /access?who=&what=. It shows the accounts and the access policy, and the rights
// of the account named by "who" on the repository named by "what".
func (s *server) serveAccessPage(w http.ResponseWriter, r *http.Request) error {
	view := web.Access{Frame: s.newPageFrame(r, "Access")}
	view.Who, view.What = readCheckQuery(r)
	view.Here = "/access"
	if !s.Auth.HasAccounts() {
		view.IsOpen = s.Auth.Openness() != auth.Closed
		return s.pages.Write(w, http.StatusOK, view)
	}
	accounts, err := s.managerFor(r).Accounts()
	if err != nil {
		return err
	}
	view.Blocked = accounts.Blocked
	for _, a := range accounts.Accounts {
		view.All = append(view.All, web.Account{
			Name: a.Name, Kind: string(a.Kind), Admin: a.Admin, Broken: a.Broken, Blocked: a.Blocked, Expires: a.Expires,
			LastUsed: a.LastUsed, Groups: strings.Join(accounts.Groups[a.Name], ", "),
		})
	}
	d, _, err := s.Auth.Document()
	if err != nil {
		return err
	}
	logins, err := s.Auth.DescribeExternalLogins()
	if err != nil {
		return err
	}
	view.Logins = web.ExternalLogins(logins)
	view.Answer = s.answerAccessCheck(r, view.Who, view.What)
	for i, rule := range d.Rules {
		view.Rules = append(view.Rules, web.Rule{Number: i + 1, Who: rule.Who, Repositories: rule.Repositories, Allow: rule.Allow, Decides: view.Answer.IsDecidedBy("", i+1)})
	}
	view.Anonymous = d.Anonymous.Pull
	for _, one := range d.Immutable {
		view.Immutable = append(view.Immutable, web.Immutable(one))
	}
	return s.pages.Write(w, http.StatusOK, view)
}

const maxShownSyncFailures = 5

// serveUpstreamsPage handles GET /upstreams.
func (s *server) serveUpstreamsPage(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Admin.Upstreams(r.Context())
	if err != nil {
		return err
	}
	view := web.Upstreams{Frame: s.newPageFrame(r, "Upstreams")}
	view.Here = "/upstreams"
	view.Every = meshRefreshSeconds
	for _, u := range all {
		row := web.Upstream{Host: u.Host, URL: u.URL, Coordinator: u.Coordinator, State: "reachable", At: u.At, Today: u.BytesToday}
		switch {
		case u.Removed:
			row.State = "removed; cached images are still served"
		case u.Adopting:
			row.State = "migrating: cached layers are being replicated"
		case u.TakenOver:
			row.State = "migrated: this registry has taken over its repositories"
		case u.Offline:
			row.State = "offline mode: never contacted"
		case !u.Reachable:
			row.State, row.Trouble, row.Answer = "unreachable", true, truncateForDisplay(u.Answer)
		case u.At.IsZero():
			row.State = "not contacted yet"
		}
		if u.NeedsLogin && !u.TakenOver && !row.Trouble {
			row.State += "; only for clients that log in"
			row.Trouble = !u.ExpectLogin
		}
		if u.PullsLeft != nil {
			row.PullsLeft = strconv.FormatInt(*u.PullsLeft, 10)
		}
		view.Upstreams = append(view.Upstreams, row)
		view.AddWaiting(u.Waiting, time.Now())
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
		if len(one.Failures) > maxShownSyncFailures {
			row.Failures = append(row.Failures, "and more; flotilla sync status lists them")
		}
		view.Syncs = append(view.Syncs, row)
	}
	return s.pages.Write(w, http.StatusOK, view)
}
