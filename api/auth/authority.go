package auth

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"net/url"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These are the settings keys that this package owns.
const (
	settingsPrefix = "auth/"
	accountPrefix  = settingsPrefix + "account/" // followed by the account name; holds an accountRecord
	rosterKey      = settingsPrefix + "roster"   // rewritten whenever an account is added, removed or changes its role, or a team changes
	signingKeysKey = admin.TokenKeysSetting
	policyKey      = settingsPrefix + "policy" // holds a Document
)

// Config configures an Authority. Settings, Mesh and Log are required.
type Config struct {
	Settings settings.Store
	// Mesh returns the ID of the mesh, to which tokens are bound. It returns "" until this node's
	// settings belong to a mesh; no tokens are issued or accepted until then.
	Mesh func() string
	// Node is the name of this node.
	Node string
	// Htpasswd is the optional path of a file with accounts for this node only. Another node accepts
	// their tokens if its own file has the same line.
	Htpasswd string
	// Certificates is set if the public port verifies client certificates. A certificate's common
	// name is the account name.
	Certificates bool
	// PublicURL is the scheme and host that clients use. It is needed only if they cannot be derived
	// from the request.
	PublicURL string
	// TrustedProxies and DirectLogin let Origin recognize requests that did not come through the
	// proxy of PublicURL. DirectLogin says that every proxy sends forwarding headers, or a host name.
	TrustedProxies []netip.Prefix
	DirectLogin    bool
	// TakenOverName returns the mesh's name for a repository of the registry host, if the mesh has
	// taken that registry over. It is optional.
	TakenOverName func(host, name string) (repo string, ok bool)
	// PatternResolver returns the resolver for the upstreams that from has. If it is nil, repository
	// patterns are stored as they are written.
	PatternResolver func(from settings.Reader) (settings.PatternResolver, error)
	// LookupSite returns an enrolled site from this node's replica. It is optional, and must be cheap.
	LookupSite func(name string) (site Site, ok bool, err error)
	// RequestKeys has the leader call RefreshIssuerKeys, and returns when that has. If it is nil, this
	// node fetches the keys.
	RequestKeys func(ctx context.Context, issuer string) error
	// ListGrants, if set, returns the site tokens, sites and webhooks that work, once for each of their authors.
	ListGrants func() ([]admin.AuthoredGrant, error)
	// ListUnconfirmed, if set, names the members that are not known to have all changes that this node has.
	ListUnconfirmed func(ctx context.Context) []string
	// CheckHost, if set, can refuse the hosts and addresses of identity providers.
	CheckHost func(host string) error
	// Sealer protects the client secret and the cookies of single sign-on, which is unavailable without one.
	Sealer Sealer
	// Cost is the bcrypt cost for new passwords. Zero means 10.
	Cost int
	Now  func() time.Time // defaults to time.Now
	// LogTime, if set, returns the time of the mesh's last change. It stands in for a clock that is
	// earlier than the creation of an account.
	LogTime func() time.Time
	// ExpiryMark is the last result of MarkExpiredAccounts before this start, or zero.
	ExpiryMark ExpiryMark
	Log        *slog.Logger

	// Network opens the connections to identity providers. The zero value is the machine's network.
	Network network.Network
}

// Authority authenticates and authorizes requests on one node. It is safe for concurrent use.
type Authority struct {
	settings           settings.Store
	meshID             func() string
	nodeName           string
	acceptsClientCerts bool
	publicURL          string
	trustedProxies     []netip.Prefix
	hasDirectLogin     bool
	newResolver        func(settings.Reader) (settings.PatternResolver, error) // may be nil
	takenOverName      func(host, name string) (repo string, ok bool)          // may be nil
	lookupSite         func(name string) (Site, bool, error)                   // may be nil
	now                func() time.Time
	logTime            func() time.Time // may be nil
	log                *slog.Logger

	expiryMark   atomic.Pointer[ExpiryMark] // never nil
	lastMarkedAt atomic.Int64               // the wall clock at the last MarkExpiredAccounts, in Unix seconds

	snapshots     settings.Cache[*snapshot]
	snapshotCount atomic.Uint64

	hiddenRuleWarnings settings.Cache[[]string]

	htpasswd        *htpasswdFile // nil if no htpasswd file is configured
	passwords       *passwordChecker
	unknownKeySyncs *rate.Limiter // limits the syncs that tokens with unknown keys can trigger

	externalTokens externalTokens

	unknownSiteSyncs *rate.Limiter // limits the syncs that unknown sites can trigger

	logins *loginCache

	mismatchLog rate.Sometimes // limits the log lines about claims that do not match
	requestKeys func(ctx context.Context, issuer string) error
	network     network.Network
	checkHost   func(host string) error // may be nil
	keyRequests issuerPacers            // this node's requests to the leader
	keyFetches  issuerPacers            // the leader's requests to issuers

	untrustedTokenRates *clientRateLimiter // workloads' tokens that no trusted key has signed, by address
	lastUnknownKey      atomic.Pointer[unknownKeyRefusal]

	rotationLock        chan struct{} // held while this node proposes a new signing key
	nextRotationAttempt time.Time     // earliest retry after a failed rotation; guarded by rotationLock
	futureKey           tokenKey      // newest key that was dated in the future, with Made set to when this node saw that; guarded by rotationLock

	accountRates       *clientRateLimiter // requests, by account
	addressRates       *clientRateLimiter // anonymous requests, by address
	wrongPasswordRates *clientRateLimiter // wrong passwords, by address
	logoutRates        *clientRateLimiter // logouts, by account
	refusals           refusalCounters

	sso ssoState

	refusedSubjects refusedSubjects
	listGrants      func() ([]admin.AuthoredGrant, error) // may be nil
	listUnconfirmed func(ctx context.Context) []string    // may be nil

	initialSync *initialSync
	usage       usageTracker

	proxyWarning sync.Once
}

// New returns an Authority. It fails if the htpasswd file cannot be read. If the file becomes
// unreadable later, its last accounts stay valid.
func New(cfg Config) (*Authority, error) {
	if cfg.Settings == nil || cfg.Mesh == nil || cfg.Log == nil {
		return nil, errors.New("auth: incomplete Config")
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	publicURL, err := normalizePublicURL(cfg.PublicURL)
	if err != nil {
		return nil, err
	}
	a := &Authority{
		settings: cfg.Settings, meshID: cfg.Mesh, nodeName: cfg.Node, acceptsClientCerts: cfg.Certificates, publicURL: publicURL,
		trustedProxies: cfg.TrustedProxies, hasDirectLogin: cfg.DirectLogin,
		takenOverName: cfg.TakenOverName, newResolver: cfg.PatternResolver, now: cfg.Now, logTime: cfg.LogTime, log: cfg.Log,
		unknownKeySyncs: rate.NewLimiter(10, 20),
		rotationLock:    make(chan struct{}, 1),

		accountRates: newClientRateLimiter(), addressRates: newClientRateLimiter(), wrongPasswordRates: newClientRateLimiter(), logoutRates: newClientRateLimiter(),
		initialSync: newInitialSync(),

		listGrants:      cfg.ListGrants,
		listUnconfirmed: cfg.ListUnconfirmed,

		lookupSite: cfg.LookupSite, unknownSiteSyncs: rate.NewLimiter(200, 400),

		logins:      newLoginCache(),
		mismatchLog: rate.Sometimes{First: 10, Interval: 10 * time.Second},
		requestKeys: cfg.RequestKeys, checkHost: cfg.CheckHost, network: cfg.Network,
		keyRequests: newIssuerPacers(), keyFetches: newIssuerPacers(),

		untrustedTokenRates: newClientRateLimiter(),
	}
	if a.requestKeys == nil {
		a.requestKeys = a.RefreshIssuerKeys
	}
	a.sso.sealer, a.sso.issueRates = cfg.Sealer, newClientRateLimiter()
	a.expiryMark.Store(&cfg.ExpiryMark)
	a.externalTokens = newExternalTokens()
	if cfg.Htpasswd != "" {
		if a.htpasswd, err = openHtpasswd(cfg.Htpasswd, cfg.Now(), cfg.Log); err != nil {
			return nil, err
		}
	}
	var seed [32]byte
	rand.Read(seed[:])
	a.passwords, err = newPasswordChecker(cfg.Cost, seed, runtime.GOMAXPROCS(0))
	return a, err
}

// CheckPublicURL returns the error that New would return for this Config.PublicURL.
func CheckPublicURL(text string) error {
	_, err := normalizePublicURL(text)
	return err
}

// CheckHtpasswd returns the error that New would return for this Config.Htpasswd.
func CheckHtpasswd(path string) error {
	_, err := openHtpasswd(path, time.Now(), slog.New(slog.DiscardHandler))
	return err
}

// normalizePublicURL validates the URL and returns it in the form of a browser's Origin header:
// lower case, with no trailing slash and no default port.
func normalizePublicURL(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	u, err := url.Parse(text)
	if err != nil || (u.Scheme != "https" && u.Scheme != "http") || !isValidHost(u.Host) ||
		u.User != nil || strings.Trim(u.Path, "/") != "" || strings.ContainsAny(text, "?#") {
		return "", fmt.Errorf("public URL %q must be http:// or https:// and a host, without a path", text)
	}
	return u.Scheme + "://" + strings.ToLower(strings.TrimSuffix(u.Host, defaultPortSuffix(u.Scheme))), nil
}

// snapshot is the parsed form of this package's settings at one version. It is immutable.
type snapshot struct {
	number uint64 // unique among the snapshots of an Authority

	tokenServer *tokenServer // nil without an external token server

	accounts map[string]*account
	teams    map[string]*team
	rotated  []*account // the accounts that have further secrets with bcrypt hashes
	// highestCost is the highest bcrypt cost among the accounts.
	highestCost    int
	rosterRevision uint64 // 0 if the roster key does not exist
	keys           keyring
	revocations    revocationList
	trust          trustSet
	policy         *compiledPolicy
	document       Document
	policyRevision uint64 // 0 if no access policy is stored

	login *loginSettings // nil without single sign-on

	openness Openness // Closed in the snapshots of a plan

	// These are empty until loadWithdrawals.
	blocks          map[string]blockRecord // by name in lower case
	blockRevision   uint64                 // the highest among the blocks
	removals        map[string]removalRecord
	removalRevision uint64 // the highest among the settings that hold the removals
}

// currentSnapshot returns the settings from this node's replica, and parses them again only after a
// change. If it fails, callers must deny the request.
func (a *Authority) currentSnapshot() (*snapshot, error) {
	return a.snapshots.Get(a.settings.Version, func() (*snapshot, error) {
		all, err := a.settings.List(settingsPrefix)
		if err != nil {
			return nil, oci.ErrUnavailable.Wrap(fmt.Errorf("read accounts and access policy: %w", err))
		}
		s := a.parseSettings(all)
		if s.revocations, err = a.loadRevocations(); err != nil {
			return nil, oci.ErrUnavailable.Wrap(fmt.Errorf("read logged-out sessions: %w", err))
		}
		if err := s.loadWithdrawals(a.settings); err != nil {
			return nil, oci.ErrUnavailable.Wrap(fmt.Errorf("read blocked names: %w", err))
		}
		if s.openness, err = LoadOpenness(a.settings, a.nodeName); err != nil {
			return nil, oci.ErrUnavailable.Wrap(fmt.Errorf("read the setting open: %w", err))
		}
		return s, nil
	})
}

// parseSettings builds a snapshot from stored records. It logs records that it cannot parse, which
// then grant nothing.
func (a *Authority) parseSettings(records []settings.Record) *snapshot {
	s := &snapshot{number: a.snapshotCount.Add(1), accounts: map[string]*account{}, teams: map[string]*team{}, policy: &compiledPolicy{}}
	for _, record := range records {
		var err error
		name, isAccount := strings.CutPrefix(record.Key, accountPrefix)
		switch {
		case isAccount:
			s.accounts[name], err = parseAccount(name, record)
			s.highestCost = max(s.highestCost, s.accounts[name].bcryptCost)
			if slices.ContainsFunc(s.accounts[name].record.Secrets, secretRecord.isOld) {
				s.rotated = append(s.rotated, s.accounts[name])
			}
		case strings.HasPrefix(record.Key, teamKeyPrefix):
			name = record.Key[len(teamKeyPrefix):]
			s.teams[name], err = parseTeam(name, record)
		case strings.HasPrefix(record.Key, trustPrefix):
			err = s.trust.addRecord(record)
		case record.Key == rosterKey:
			s.rosterRevision = record.Revision
		case record.Key == tokenServerKey:
			s.tokenServer, err = parseTokenServer(record.Value)
		case record.Key == signingKeysKey:
			s.keys, err = parseKeyring(record)
		case record.Key == loginKey:
			s.login, err = parseLoginSettings(record)
		case record.Key == policyKey:
			s.policyRevision = record.Revision
			s.document, s.policy, err = parsePolicy(record.Value)
		default:
			err = errors.New("unknown setting")
		}
		if err != nil {
			a.log.Error("this version cannot read a setting; whatever the setting might allow is denied", "key", record.Key, "error", err)
		}
	}
	s.applyLoginRulesToSSOAccounts()
	s.policy.attachAccountsAndTeams(func(name string) (*account, bool) { return a.lookupAccount(s, name) }, s.teams)
	return s
}

// Notes returns status warnings about this node's accounts. The warnings contain no account names.
func (a *Authority) Notes() (lines []string) {
	if a.htpasswd != nil {
		lines = append(lines, a.htpasswd.statusWarnings(a.now())...)
	}
	lines = slices.Concat(lines, a.listTeamWarnings(), a.listPatternWarnings(), a.listHiddenRuleWarnings(), a.listUnknownKeyWarnings())
	all, _ := a.Accounts() // the health check reports this error
	ending := 0
	for _, acc := range all {
		if acc.Ending(a.now()) {
			ending++
		}
	}
	if ending > 0 {
		lines = append(lines, fmt.Sprintf("robot accounts that expire within days or have expired: %d; flotilla robot list shows them, flotilla robot rotate renews them", ending))
	}
	return lines
}
