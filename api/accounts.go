package api

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"strings"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The admin calls about accounts and policy. Their JSON is auth's: NewAccount
// and the types beside it.

// maxForm bounds the bodies of these calls; a policy document has a bound of its
// own below it.
const maxForm = 256 << 10

// token answers GET and POST of the token endpoint.
func (s *server) token(w http.ResponseWriter, r *http.Request) error {
	v := visitOf(r)
	v.action = "login"
	keepPace(r, 0)
	who, err := s.Auth.TokenIf(w, r, func(who auth.Principal) error {
		v.who = who // a login counts for its account, not for the address that many share
		return s.admitted(v, w, r)
	})
	v.name = who.Name()
	return err
}

func (s *server) listAccounts(w http.ResponseWriter, _ *http.Request) error {
	all, err := s.Auth.Accounts()
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, auth.AccountList{Accounts: some(all)})
}

func (s *server) addAccount(w http.ResponseWriter, r *http.Request) error {
	var in auth.NewAccount
	if err := readJSON(r, &in); err != nil {
		return err
	}
	made, err := s.Auth.Add(r.Context(), visitOf(r).name, in)
	if err != nil {
		return err
	}
	visitOf(r).subject = in.Name
	made.Rules = s.Auth.RulesAbout(in.Name)
	return writeJSON(w, http.StatusCreated, made)
}

func (s *server) rotateAccount(w http.ResponseWriter, r *http.Request) error {
	var in auth.NewSecret
	if err := readJSON(r, &in); err != nil {
		return err
	}
	made, err := s.Auth.Rotate(r.Context(), visitOf(r).name, mux.Vars(r)["account"], in)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, made)
}

// setAccountAdmin handles /flotilla/v1/accounts/NAME/admin: PUT makes the account an
// administrator, and DELETE makes it an ordinary account.
func (s *server) setAccountAdmin(w http.ResponseWriter, r *http.Request) error {
	v, isAdmin := visitOf(r), r.Method == http.MethodPut
	account, everywhere, err := s.Auth.SetAdmin(r.Context(), v.name, mux.Vars(r)["account"], isAdmin)
	if err != nil {
		return err
	}
	v.done = append(v.done, slog.Bool("admin", isAdmin))
	return writeJSON(w, http.StatusOK, auth.MadeAccount{Account: account, Everywhere: everywhere})
}

// removeAccount answers DELETE of an account; ?last= says that it may be the
// last one.
func (s *server) removeAccount(w http.ResponseWriter, r *http.Request) error {
	name := mux.Vars(r)["account"]
	everywhere, err := s.Auth.RemoveAccount(r.Context(), visitOf(r).name, name, r.URL.Query().Has("last"))
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, auth.Done{Everywhere: everywhere, Rules: s.Auth.RulesAbout(name)})
}

// revokeTokens answers DELETE of all tokens that were given out so far.
func (s *server) revokeTokens(w http.ResponseWriter, r *http.Request) error {
	everywhere, err := s.Auth.ReplaceKeys(r.Context(), visitOf(r).name)
	return settled(w, everywhere, err)
}

// settled answers a change of accounts or access policy.
func settled(w http.ResponseWriter, everywhere bool, err error) error {
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, auth.Done{Everywhere: everywhere})
}

// getPolicy answers GET with the document as YAML, under a line that says which
// revision it is.
func (s *server) getPolicy(w http.ResponseWriter, r *http.Request) error {
	d, revision, err := s.Auth.Document()
	if err != nil {
		return err
	}
	if d.Upstreams, err = s.declared(); err != nil {
		return err
	}
	b, err := d.YAML()
	if err != nil {
		return err
	}
	tag := documentTag(revision, d.Upstreams)
	w.Header().Set("Content-Type", "application/yaml")
	w.Header().Set("ETag", tag)
	_, err = fmt.Fprintf(w, "%s%s\n%s", auth.RevisionComment, tag, b)
	return err
}

// levelNames brought rules about accounts that only htpasswd files can have.
const levelNames = 5

// lowestLevel is the feature level that all members understand.
func (s *server) lowestLevel() uint32 {
	least := uint32(metadata.FeatureLevel)
	for _, m := range s.Catalog.Members() {
		least = min(least, m.Level)
	}
	return least
}

// revisionTag is a revision of the policy as an ETag.
func revisionTag(revision uint64) string { return `"` + strconv.FormatUint(revision, 10) + `"` }

// policyTag is the part of a document's tag that is about the policy.
func policyTag(tag string) string {
	if policy, _, both := strings.Cut(tag, "-"); both {
		return policy + `"`
	}
	return tag
}

// putPolicy answers PUT of a whole document, in YAML or JSON, with what it changes;
// ?dry-run= changes nothing. With If-Match it replaces only that revision, so that
// no unseen change is undone.
func (s *server) putPolicy(w http.ResponseWriter, r *http.Request) error {
	b, err := readBody(r)
	if err != nil {
		return err
	}
	d, err := auth.ParseDocument(b)
	if err != nil {
		return err
	}
	if err := s.Catalog.Sync(r.Context()); err != nil {
		return err
	}
	old, revision, err := s.Auth.Document()
	if err != nil {
		return err
	}
	upstreams, err := s.declared()
	if err != nil {
		return err
	}
	tag, match := documentTag(revision, upstreams), r.Header.Get("If-Match")
	if d.Upstreams == nil { // changes to them touch nothing that this document replaces
		tag, match = revisionTag(revision), policyTag(match)
	} else {
		old.Upstreams = upstreams
	}
	if match != "" && match != "*" && match != tag {
		return oci.ErrOutdated.Because("the access policy has changed since you read it: it is at revision %s, not %.40s", tag, match)
	}
	plan, err := s.planUpstreams(upstreams, d.Upstreams)
	if err != nil {
		return err
	}
	if names := d.BeyondAccounts(); len(names) > 0 && s.lowestLevel() < levelNames {
		return oci.ErrUnsupported.Because("access policy: rules can name %.80q only once all members run this release", names[0])
	}
	done := auth.Applied{Changes: auth.Diff(old, d), Everywhere: true, Warnings: s.Auth.Advise(d)}
	if !r.URL.Query().Has("dry-run") && done.Changes != "" {
		d.Upstreams, old.Upstreams = nil, nil
		if auth.Diff(old, d) != "" {
			if done.Everywhere, err = s.Auth.Apply(r.Context(), visitOf(r).name, d, revision); err != nil {
				return err
			}
		}
		if err := s.applyUpstreams(r.Context(), visitOf(r).name, plan, &done); err != nil {
			return err
		}
		v := visitOf(r)
		v.done = append(v.done, slog.String("changes", shorten(done.Changes)))
		if _, now, err := s.Auth.Document(); err == nil {
			v.done = append(v.done, slog.Uint64("revision", now))
		}
	}
	return writeJSON(w, http.StatusOK, done)
}

// readBody returns the whole body, if its sender still may when it has come.
func readBody(r *http.Request) ([]byte, error) {
	keepPace(r, maxForm)
	b, err := io.ReadAll(io.LimitReader(r.Body, maxForm+1))
	switch {
	case err != nil:
		return nil, oci.ErrSizeInvalid.Because("the request body ended early").Wrap(err)
	case len(b) > maxForm:
		return nil, oci.ErrUnsupported.Because("the request body is larger than %d KiB", maxForm>>10)
	}
	return b, stillMay(r)
}

func readJSON(r *http.Request, into any) error {
	b, err := readBody(r)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, into); err != nil {
		return oci.ErrUnsupported.Because("the request body is not the JSON that this endpoint expects").Wrap(err)
	}
	return nil
}
