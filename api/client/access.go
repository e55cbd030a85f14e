package client

import (
	"bytes"
	"context"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	accountsPath = apiPrefix + "/accounts"
	policyPath   = apiPrefix + "/policy"
)

func accountPath(name string) string { return accountsPath + "/" + url.PathEscape(name) }

// Accounts returns all users and robots. A team's administrator gets only the team's robots.
func (c *Client) Accounts(ctx context.Context) (admin.AccountList, error) {
	return callJSON[admin.AccountList](ctx, c, request{method: http.MethodGet, path: accountsPath})
}

// AddAccount adds a user or a robot. A robot's secret is in the result and cannot be read
// again.
func (c *Client) AddAccount(ctx context.Context, account admin.NewAccount) (admin.MadeAccount, error) {
	return callJSON[admin.MadeAccount](ctx, c, request{method: http.MethodPost, path: accountsPath, json: account})
}

// RotateSecret replaces a user's password or a robot's secret, and invalidates its tokens. With
// secret.KeepOld, a robot's old secret and its tokens stay valid for that long.
func (c *Client) RotateSecret(ctx context.Context, name string, secret admin.NewSecret) (admin.MadeAccount, error) {
	path := accountPath(name) + "/secret"
	if secret.KeepOld != 0 {
		path = accountPath(name) + "/secrets"
	}
	return callJSON[admin.MadeAccount](ctx, c, request{method: http.MethodPost, path: path, json: secret})
}

// EndOldSecrets ends the old secrets that a robot's rotations have kept, and their tokens.
func (c *Client) EndOldSecrets(ctx context.Context, name string) (admin.Done, error) {
	return callJSON[admin.Done](ctx, c, request{method: http.MethodDelete, path: accountPath(name) + "/secrets/old"})
}

// SetGroups replaces the groups of a user or a robot.
func (c *Client) SetGroups(ctx context.Context, name string, groups []string) (admin.Done, error) {
	return callJSON[admin.Done](ctx, c, request{method: http.MethodPut, path: accountPath(name) + "/groups", json: admin.AccountGroups{Groups: groups}})
}

// ChangePassword replaces the password of the user with which c logs in. c still has the old one afterwards.
func (c *Client) ChangePassword(ctx context.Context, change admin.PasswordChange) (admin.Done, error) {
	return callJSON[admin.Done](ctx, c, request{method: http.MethodPost, path: apiPrefix + "/password", json: change})
}

// CheckAccess tells what an account may do to a repository, and which rules decide. An empty account
// means the one with which c logs in, and "anonymous" a client without an account.
func (c *Client) CheckAccess(ctx context.Context, account, repo string) (admin.AccessCheck, error) {
	return callJSON[admin.AccessCheck](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/access", query: url.Values{"account": {account}, "repo": {repo}}})
}

// SetAdmin makes an account an administrator or an ordinary account. A change invalidates the
// account's tokens. Demoting the last administrator fails with status 409.
func (c *Client) SetAdmin(ctx context.Context, name string, isAdmin bool) (admin.MadeAccount, error) {
	method := http.MethodDelete
	if isAdmin {
		method = http.MethodPut
	}
	return callJSON[admin.MadeAccount](ctx, c, request{method: method, path: accountPath(name) + "/admin"})
}

// RemoveAccount removes a user or a robot. A mesh without accounts is open to everyone, so
// removing the last account fails with status 409 unless allowLast is set.
func (c *Client) RemoveAccount(ctx context.Context, name string, allowLast bool) (admin.Done, error) {
	return callJSON[admin.Done](ctx, c, request{method: http.MethodDelete, path: accountPath(name), query: boolFlagQuery("last", allowLast)})
}

// RevokePasswords ends all passwords, tokens and sessions of an account of the identity provider.
func (c *Client) RevokePasswords(ctx context.Context, name string) (admin.Done, error) {
	return callJSON[admin.Done](ctx, c, request{method: http.MethodDelete, path: accountPath(name) + "/passwords"})
}

// BlockName refuses every login with a name. Blocking the last administrator fails with status 409 unless
// block.Last is set. With dryRun nothing is changed.
func (c *Client) BlockName(ctx context.Context, block admin.NewBlockedName, dryRun bool) (admin.NameBlocked, error) {
	return callJSON[admin.NameBlocked](ctx, c, request{method: http.MethodPost, path: apiPrefix + "/blocked-names", query: boolFlagQuery("dry-run", dryRun), json: block})
}

// UnblockName lets a name log in again, with all credentials that have not ended otherwise.
func (c *Client) UnblockName(ctx context.Context, name string) (admin.Done, error) {
	return callJSON[admin.Done](ctx, c, request{method: http.MethodDelete, path: apiPrefix + "/blocked-names", query: url.Values{"name": {name}}})
}

// ReleaseNames gives accounts of the identity provider, with their passwords, to the next subjects that
// log in with their names.
func (c *Client) ReleaseNames(ctx context.Context, release admin.NameRelease) (admin.NamesReleased, error) {
	return callJSON[admin.NamesReleased](ctx, c, request{method: http.MethodPost, path: apiPrefix + "/released-names", json: release})
}

// RevokeTokens invalidates all tokens that the registry has issued, and all web sessions.
func (c *Client) RevokeTokens(ctx context.Context) (admin.Done, error) {
	return callJSON[admin.Done](ctx, c, request{method: http.MethodDelete, path: apiPrefix + "/tokens"})
}

// ExchangeToken returns a password for a long job. The client must log in as a robot, with a workload's token
// as the password.
func (c *Client) ExchangeToken(ctx context.Context) (admin.WorkloadPassword, error) {
	return callJSON[admin.WorkloadPassword](ctx, c, request{method: http.MethodPost, path: apiPrefix + "/tokens/exchange"})
}

// Policy returns the configuration document as YAML: the access policy and the upstreams, and
// with allSections also the other sections. Its first line is a comment with the revision.
func (c *Client) Policy(ctx context.Context, allSections bool) ([]byte, error) {
	return c.callBytes(ctx, request{method: http.MethodGet, path: policyPath, query: boolFlagQuery("all", allSections)})
}

// ApplyPolicy applies a configuration document in YAML or JSON, and returns the changes. With dryRun
// nothing is changed. A document that still has the revision comment from Policy fails with
// status 412 if it would change a section that has changed since. The node does not resolve
// references; settings.LoadFile does.
func (c *Client) ApplyPolicy(ctx context.Context, document []byte, dryRun bool) (admin.Applied, error) {
	return c.ApplyDocument(ctx, document, ApplyOptions{DryRun: dryRun})
}

// ApplyOptions modify ApplyDocument.
type ApplyOptions struct {
	DryRun bool
	// ConfirmedDeletions is the number of tags that new retention rules would remove. It is required if
	// that is more than a tenth of all tags.
	ConfirmedDeletions int
	// AcceptedMissing is the number of saved blobs that the new place of the bucket may lack.
	AcceptedMissing int
}

// ApplyDocument is ApplyPolicy with more options.
func (c *Client) ApplyDocument(ctx context.Context, document []byte, opts ApplyOptions) (admin.Applied, error) {
	query := url.Values{}
	maps.Copy(query, boolFlagQuery("dry-run", opts.DryRun))
	if opts.AcceptedMissing > 0 {
		query.Set("accept-missing", strconv.Itoa(opts.AcceptedMissing))
	}
	if opts.ConfirmedDeletions > 0 {
		query.Set("confirm-deletions", strconv.Itoa(opts.ConfirmedDeletions))
	}
	return callJSON[admin.Applied](ctx, c, request{
		method: http.MethodPut, path: policyPath, query: query,
		body: bytes.NewReader(document), ifMatch: documentRevision(document),
	})
}

// documentRevision returns the revision in the leading comments of a document, or "".
func documentRevision(document []byte) string {
	for line := range strings.Lines(string(document)) {
		line = strings.TrimSpace(line)
		if revision, ok := strings.CutPrefix(line, admin.RevisionComment); ok && strings.HasPrefix(revision, `"`) {
			return strings.TrimSpace(revision)
		}
		if line != "" && line != "---" && line[0] != '#' {
			break
		}
	}
	return ""
}
