package auth

import (
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"runtime"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// The keys of the settings that this package gives a meaning to.
const (
	prefix        = "auth/"
	accountPrefix = prefix + "account/" // and the name: an accountRecord
	rosterKey     = prefix + "roster"   // changes with every account that comes or goes
	keysKey       = prefix + "token-keys"
	policyKey     = prefix + "policy" // a Document
)

// Config is what an Authority is made of. Settings, Mesh and Log are required.
type Config struct {
	Settings settings.Store
	// Mesh returns the mesh's id, which tokens are bound to; "" while this
	// node's copy of the settings is of none, and then there are no tokens.
	Mesh func() string
	// Htpasswd is the path of a file of accounts on this node alone; "" is none.
	// Tokens of its accounts are good at nodes whose files have the same line.
	Htpasswd string
	// Certificates says that the public port verifies client certificates: the
	// common name of one is the name of the account that shows it.
	Certificates bool
	// PublicURL is how clients reach the registry, scheme and host, where that
	// is not what a request itself says; "" otherwise.
	PublicURL string
	// Cost is bcrypt's for new passwords; 0 is 10.
	Cost int
	Now  func() time.Time // nil is time.Now
	Log  *slog.Logger
}

// Authority controls access at one node. Its methods may be called from several
// goroutines.
type Authority struct {
	settings  settings.Store
	mesh      func() string
	certs     bool
	publicURL string
	now       func() time.Time
	log       *slog.Logger

	state settings.Cache[*state]

	file      *htpasswd // nil: none
	passwords *passwords
	verified  *lru[verifiedKey, *verified] // tokens that were checked before
	looks     *rate.Limiter                // of Sync for the sake of unknown keys

	rotating    chan struct{} // holds a token while a new key is proposed
	rotateAfter time.Time     // after a failure, no earlier try; guarded by rotating

	accountRates *rates // requests, by account
	addressRates *rates // anonymous requests, by address
	guessRates   *rates // wrong passwords, by address
	logoutRates  *rates // logouts, by account
	refusals     refusals

	proof *proof

	proxyWarning sync.Once
}

// New returns an Authority. A htpasswd file that cannot be read is an error here;
// later on, the accounts that it had stay.
func New(cfg Config) (*Authority, error) {
	if cfg.Settings == nil || cfg.Mesh == nil || cfg.Log == nil {
		return nil, errors.New("auth: incomplete Config")
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	publicURL, err := checkPublicURL(cfg.PublicURL)
	if err != nil {
		return nil, err
	}
	a := &Authority{
		settings: cfg.Settings, mesh: cfg.Mesh, certs: cfg.Certificates, publicURL: publicURL,
		now: cfg.Now, log: cfg.Log,
		verified: newLRU[verifiedKey, *verified](maxVerified),
		looks:    rate.NewLimiter(10, 20),
		rotating: make(chan struct{}, 1),

		accountRates: newRates(), addressRates: newRates(), guessRates: newRates(), logoutRates: newRates(),
		proof: newProof(),
	}
	if cfg.Htpasswd != "" {
		if a.file, err = openHtpasswd(cfg.Htpasswd, cfg.Now(), cfg.Log); err != nil {
			return nil, err
		}
	}
	var seed [32]byte
	rand.Read(seed[:])
	a.passwords, err = newPasswords(cfg.Cost, seed, runtime.GOMAXPROCS(0))
	return a, err
}

// checkPublicURL returns the URL as browsers write an origin: in small letters,
// without a slash at its end or a port that goes without saying.
func checkPublicURL(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	u, err := url.Parse(text)
	if err != nil || (u.Scheme != "https" && u.Scheme != "http") || !validHost(u.Host) ||
		u.User != nil || strings.Trim(u.Path, "/") != "" || strings.ContainsAny(text, "?#") {
		return "", fmt.Errorf("public URL %q must be http:// or https:// and a host, without a path", text)
	}
	return u.Scheme + "://" + strings.ToLower(strings.TrimSuffix(u.Host, standardPort(u.Scheme))), nil
}

// state is one reading of all settings; it never changes.
type state struct {
	accounts map[string]*account
	// highestCost is that of the dearest hash among the accounts.
	highestCost int
	roster      uint64 // revision of the roster, 0 where there is none
	keys        keyring
	revocations revocationList
	policy      *policy
	document    Document
	revision    uint64 // of the document, 0 where there is none
}

// current returns the settings as this node knows them now. On an error no account
// can be identified, and nothing may be allowed.
func (a *Authority) current() (*state, error) {
	return a.state.Get(a.settings.Version, func() (*state, error) {
		all, err := a.settings.List(prefix)
		if err != nil {
			return nil, oci.ErrUnavailable.Wrap(fmt.Errorf("read accounts and access policy: %w", err))
		}
		s := a.read(all)
		if s.revocations, err = a.loadRevocations(); err != nil {
			return nil, oci.ErrUnavailable.Wrap(fmt.Errorf("read logged-out sessions: %w", err))
		}
		return s, nil
	})
}

// read gives the settings their meaning.
func (a *Authority) read(all []settings.Record) *state {
	s := &state{accounts: map[string]*account{}, policy: &policy{}}
	for _, set := range all {
		var err error
		name, isAccount := strings.CutPrefix(set.Key, accountPrefix)
		switch {
		case isAccount:
			s.accounts[name], err = readAccount(name, set)
			s.highestCost = max(s.highestCost, s.accounts[name].cost)
		case set.Key == rosterKey:
			s.roster = set.Revision
		case set.Key == keysKey:
			s.keys, err = readKeys(set)
		case set.Key == policyKey:
			s.revision = set.Revision
			s.document, s.policy, err = readPolicy(set.Value)
		default:
			err = errors.New("unknown setting")
		}
		if err != nil {
			a.log.Error("this version cannot read a setting; whatever the setting might allow is denied", "key", set.Key, "error", err)
		}
	}
	return s
}

// Notes tells an operator in words what to mend about accounts at this node. It
// names none of them.
func (a *Authority) Notes() (lines []string) {
	if a.file != nil {
		lines = append(lines, a.file.notes(a.now())...)
	}
	all, _ := a.Accounts() // an error is the health's to tell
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

// Open reports that there are no accounts yet, so that every client may do
// everything except use the admin API. It is false if that is not known.
func (a *Authority) Open() bool {
	s, err := a.current()
	return err == nil && a.open(s)
}

func (a *Authority) open(s *state) bool {
	return len(s.accounts) == 0 && a.file == nil && !a.certs
}
