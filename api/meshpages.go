package api

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
)

// accessPage answers GET /access?who=&what= with the access policy, and with what it
// lets one account do to one repository.
func (s *server) accessPage(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	view := web.Access{Frame: s.frame(r, "Access"), Who: shorten(strings.TrimSpace(q.Get("who"))), What: shorten(strings.TrimSpace(q.Get("what")))}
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
		s.addAnswer(&view)
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// addAnswer adds what the account may do to the repository, or why that cannot be said.
func (s *server) addAnswer(view *web.Access) {
	decided, err := s.Auth.Decide(view.Who, view.What)
	view.Answer = &web.Answer{Allow: decided.Allow}
	switch {
	case err != nil:
		view.Answer.Why = told(err).Message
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

// maxFailures is how many failures of a sync a page shows.
const maxFailures = 5

// upstreamsPage answers GET /upstreams.
func (s *server) upstreamsPage(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Admin.Upstreams(r.Context())
	if err != nil {
		return err
	}
	view := web.Upstreams{Frame: s.frame(r, "Upstreams")}
	view.Here, view.Every = "/upstreams", refreshMesh
	for _, u := range all {
		row := web.Upstream{Host: u.Host, URL: u.URL, Coordinator: u.Coordinator, State: "reachable", At: u.At, Today: u.BytesToday}
		switch {
		case u.Removed:
			row.State = "removed; what is here is still served"
		case u.Offline:
			row.State = "offline: not asked"
		case !u.Reachable:
			row.State, row.Trouble, row.Answer = "unreachable", true, cut(u.Answer)
		case u.At.IsZero():
			row.State = "not asked yet"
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
			Repositories: one.Repo, Tags: one.Sync.Tags, Platforms: one.Platforms, State: one.State, Trouble: one.State == admin.SyncBehind,
			Why: cut(one.Why), Done: one.TagsDone, Of: one.Tags, Succeeded: one.Succeeded, Next: one.Next,
		}
		for _, f := range one.Failures[:min(len(one.Failures), maxFailures)] {
			name := f.Repo
			if f.Tag != "" {
				name += ":" + f.Tag
			}
			row.Failures = append(row.Failures, cut(name+": "+f.Why))
		}
		view.Syncs = append(view.Syncs, row)
	}
	return s.pages.Write(w, http.StatusOK, view)
}
