package auth

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"golang.org/x/crypto/bcrypt"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These are the limits of a password in bytes. bcrypt ignores everything after 72 bytes.
const (
	minPasswordLength = 8
	maxPasswordLength = 72
)

// The bcrypt cost is the base-2 logarithm of the work. Above maxCost, one guess by a stranger would
// occupy a CPU for seconds.
const (
	defaultCost = bcrypt.DefaultCost
	maxCost     = 14
)

// These constants size the cache of valid logins and the queue of password checks. The queue absorbs
// many machines that start together, each with its own account. A full queue takes about 8 s to
// process.
const (
	maxCachedLogins       = 4096
	maxQueuedChecksPerCPU = 150
)

// bcryptHashGrammar matches the secure bcrypt versions, with a cost of 4 to 14.
var bcryptHashGrammar = regexp.MustCompile(`^\$2[aby]\$(0[4-9]|1[0-4])\$[./A-Za-z0-9]{53}$`)

// errWrongPassword does not reveal whether the account exists.
var errWrongPassword = oci.ErrUnauthorized.Because("wrong name or password")

// errCheckAborted is the result of a password check that ended without returning.
var errCheckAborted = errors.New("no outcome")

// passwordChecker verifies passwords. It limits concurrent bcrypt work, merges identical concurrent
// checks, and caches successful logins.
type passwordChecker struct {
	cost        int
	dummyHashes [maxCost + 1][]byte // hashes of an unknown password, indexed by cost, for equalising timing

	cacheKeySecret [32]byte                              // random per process
	validLogins    *lru.Cache[[sha256.Size]byte, string] // the generation of the secret that matched

	runSlots   chan struct{} // semaphore for running checks
	queueSlots chan struct{} // semaphore for running and waiting checks

	mu       sync.Mutex // guards inFlight
	inFlight map[[sha256.Size]byte]*pendingCheck
}

// pendingCheck is a password check in progress. Its result is valid once done is closed.
type pendingCheck struct {
	done       chan struct{}
	generation string
	err        error
}

func newPasswordChecker(cost int, seed [32]byte, parallel int) (*passwordChecker, error) {
	validLogins, _ := lru.New[[sha256.Size]byte, string](maxCachedLogins)
	if cost == 0 {
		cost = defaultCost
	}
	if cost < bcrypt.MinCost || cost > maxCost {
		return nil, fmt.Errorf("the bcrypt cost must be from %d to %d", bcrypt.MinCost, maxCost)
	}
	p := &passwordChecker{
		cost: cost, cacheKeySecret: seed,
		validLogins: validLogins,
		runSlots:    make(chan struct{}, parallel),
		queueSlots:  make(chan struct{}, parallel*(1+maxQueuedChecksPerCPU)),
		inFlight:    map[[sha256.Size]byte]*pendingCheck{},
	}
	// Only the cost of a dummy hash matters, so generate one cheap hash and rewrite its cost field.
	hash, err := bcrypt.GenerateFromPassword([]byte(rand.Text()), bcrypt.MinCost)
	if err != nil {
		return nil, fmt.Errorf("hash: %w", err)
	}
	for c := bcrypt.MinCost; c <= maxCost; c++ {
		p.dummyHashes[c] = fmt.Appendf(nil, "$2a$%02d%s", c, hash[len("$2a$04"):])
	}
	return p, nil
}

// checkNewPassword returns ErrUnsupported unless password is acceptable for an account.
func checkNewPassword(password string) error {
	switch {
	case len(password) < minPasswordLength || len(password) > maxPasswordLength:
		return oci.ErrUnsupported.Because("a password must have %d to %d bytes", minPasswordLength, maxPasswordLength)
	case !utf8.ValidString(password) || strings.ContainsFunc(password, unicode.IsControl):
		return oci.ErrUnsupported.Because("a password must be UTF-8 without control characters")
	}
	return nil
}

// These constants set the least strength of a robot's secret that an operator supplies. It is hashed
// with bcrypt like a password, but is rarely changed and sits in many places, so it must be too long to
// guess even with the hash from a backup.
const (
	minRobotSecretLength  = 16
	minRobotSecretVariety = 6 // different characters; refuses placeholders such as xxxxxxxxxxxxxxxx
)

// checkRobotSecret returns ErrUnsupported unless secret is acceptable for a robot.
func checkRobotSecret(secret string) error {
	characters := []byte(secret)
	slices.Sort(characters)
	if len(secret) < minRobotSecretLength || len(secret) > maxPasswordLength || len(slices.Compact(characters)) < minRobotSecretVariety ||
		strings.ContainsFunc(secret, func(r rune) bool { return r < ' ' || r > '~' }) {
		return oci.ErrUnsupported.Because("a robot's secret must have %d to %d printable ASCII characters, at least %d of them different; openssl rand -hex 24 generates one",
			minRobotSecretLength, maxPasswordLength, minRobotSecretVariety)
	}
	return nil
}

// isCurrentPassword reports whether acc has this password. It is for administrators' requests, so
// it neither queues nor hides its timing. It shares the cache of logins, which makes it cheap to
// apply a document again.
func (p *passwordChecker) isCurrentPassword(acc *account, name, password string) bool {
	key := p.loginCacheKey(acc, name, password)
	if generation, ok := p.validLogins.Get(key); ok {
		return generation == acc.generation
	}
	if bcrypt.CompareHashAndPassword(acc.hash, []byte(password)) != nil {
		return false
	}
	p.validLogins.Add(key, acc.generation)
	return true
}

// hashPassword returns the bcrypt hash to store.
func (p *passwordChecker) hashPassword(password string) (string, error) {
	b, err := bcrypt.GenerateFromPassword([]byte(password), p.cost)
	if err != nil {
		return "", fmt.Errorf("hash password: %w", err)
	}
	return string(b), nil
}

// loginCacheKey returns an HMAC of the name, the account's version and the password, valid only
// in this process. The zero-byte separators are unambiguous because names and generations contain
// none.
func (p *passwordChecker) loginCacheKey(acc *account, name, password string) (key [sha256.Size]byte) {
	generation := ""
	revision := uint64(0)
	if acc != nil {
		generation, revision = acc.generation, acc.revision
	}
	mac := hmac.New(sha256.New, p.cacheKeySecret[:])
	text := binary.BigEndian.AppendUint64(make([]byte, 0, 10+len(name)+len(generation)+len(password)), revision)
	mac.Write(append(append(append(append(append(text, name...), 0), generation...), 0), password...))
	mac.Sum(key[:0])
	return key
}

// singleFlight runs check, unless a check with the same key is running, in which case it shares that
// result. If the other check failed for its own reasons, such as cancellation or a full queue,
// singleFlight tries again.
func (p *passwordChecker) singleFlight(ctx context.Context, key [sha256.Size]byte, check func() (generation string, err error)) (string, error) {
	for {
		p.mu.Lock()
		f := p.inFlight[key]
		if f == nil {
			f = &pendingCheck{done: make(chan struct{}), err: errCheckAborted}
			p.inFlight[key] = f
			p.mu.Unlock()
			defer p.finishFlight(key, f)
			f.generation, f.err = check()
			return f.generation, f.err
		}
		p.mu.Unlock()
		select {
		case <-f.done:
			if f.err == nil || errors.Is(f.err, oci.ErrUnauthorized) {
				return f.generation, f.err
			}
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}

func (p *passwordChecker) finishFlight(key [sha256.Size]byte, f *pendingCheck) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.inFlight, key)
	close(f.done)
}

// compareInUniformTime returns the generation of the secret whose bcrypt hash matches password. Every
// failure takes as long as rounds comparisons at highestCost, so that timing does not reveal which
// accounts exist.
func (p *passwordChecker) compareInUniformTime(ctx context.Context, secrets []secretRecord, password string, highestCost, rounds int) (generation string, err error) {
	select {
	case p.queueSlots <- struct{}{}:
		defer func() { <-p.queueSlots }()
	default:
		return "", oci.ErrTooManyRequests.Because("too many clients are logging in at once")
	}
	select {
	case p.runSlots <- struct{}{}:
		defer func() { <-p.runSlots }()
	case <-ctx.Done():
		return "", ctx.Err()
	}
	for _, secret := range secrets {
		hash := []byte(secret.Hash)
		if bcrypt.CompareHashAndPassword(hash, []byte(password)) == nil {
			return secret.Generation, nil
		}
		// Pad the time. Each cost doubles the work, so 2^cost already done plus these steps adds up to
		// 2^highestCost.
		for cost, err := bcrypt.Cost(hash); err == nil && cost < highestCost; cost++ {
			_ = bcrypt.CompareHashAndPassword(p.dummyHashes[cost], []byte(password)) // only the elapsed time matters
		}
	}
	for range rounds - len(secrets) {
		_ = bcrypt.CompareHashAndPassword(p.dummyHashes[highestCost], []byte(password))
	}
	return "", errWrongPassword
}

// loginAndCountRefusal authenticates a name and password, and counts a refusal for the metrics.
func (a *Authority) loginAndCountRefusal(r *http.Request, name, password string) (who Principal, err error) {
	if isWorkloadToken(password) {
		who, err = a.loginWorkload(r, name, password)
	} else {
		who, err = a.identifyByPassword(r, name, password)
		a.refusals.countIfRefused(err)
	}
	if err != nil {
		return who, err
	}
	s, err := a.currentSnapshot()
	if err == nil {
		_, err = a.revalidatePrincipal(s, who)
	}
	a.refusals.countIfRefused(err)
	if err != nil {
		return Principal{}, err
	}
	return who, nil
}

func (a *Authority) identifyByPassword(r *http.Request, name, password string) (Principal, error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return Principal{}, err
	}
	// No account can have such credentials, so rejecting them early reveals nothing. The check is
	// also needed for safety: bcrypt would match a password with zero bytes or excess length to a
	// different one.
	if !isValidLoginName(name) || password == "" || len(password) > maxPasswordLength || strings.Contains(password, "\x00") {
		return Principal{}, errWrongPassword
	}
	name = a.resolveLoginName(s, name)
	acc, _ := a.lookupAccount(s, name)
	generation, ok := acc.matchRandomSecret(password)
	if !ok {
		key := a.passwords.loginCacheKey(acc, name, password)
		if generation, ok = a.passwords.validLogins.Get(key); !ok || acc == nil {
			if generation, err = a.verifyPasswordWithRateLimit(r, s, acc, password, key); err != nil {
				return Principal{}, err
			}
		}
	}
	if !a.isValidGeneration(acc, generation) {
		return Principal{}, errWrongPassword
	}
	if err := acc.checkUsable(a.nowForAccountExpiry(acc)); err != nil {
		return Principal{}, err
	}
	return Principal{name: name, generation: generation}, nil
}

// verifyPasswordWithRateLimit verifies a password, unless the client's address has used up its allowance of
// wrong passwords. A failure is charged only when the check ends, so parallel guesses may all start. The
// allowance can become negative, so every guess is still charged.
func (a *Authority) verifyPasswordWithRateLimit(r *http.Request, s *snapshot, acc *account, password string, key [sha256.Size]byte) (generation string, err error) {
	bucket := a.wrongPasswordLimiter(r, s)
	if bucket.TokensAt(a.now()) < 1 {
		return "", oci.ErrTooManyRequests.Because("too many wrong passwords from this address")
	}
	generation, err = a.passwords.singleFlight(r.Context(), key, func() (string, error) {
		rounds := 1
		for _, rotated := range s.rotated {
			rounds = max(rounds, len(a.listBcryptSecrets(rotated)))
		}
		generation, err := a.passwords.compareInUniformTime(r.Context(), a.listBcryptSecrets(acc), password, a.highestBcryptCost(s), rounds)
		if err == nil { // cache the result before an identical check can start
			a.passwords.validLogins.Add(key, generation)
		}
		return generation, err
	})
	if errors.Is(err, oci.ErrUnauthorized) {
		bucket.ReserveN(a.now(), 1)
	}
	return generation, err
}

// listBcryptSecrets returns the hashes of acc's password and of its unexpired old secrets. acc is nil for an
// unknown account.
func (a *Authority) listBcryptSecrets(acc *account) []secretRecord {
	if acc == nil || len(acc.hash) == 0 {
		return nil
	}
	return append([]secretRecord{{Hash: string(acc.hash), Generation: acc.generation}}, acc.record.listOldSecrets(a.nowForSecretExpiry(acc))...)
}

// highestBcryptCost returns the highest cost that any account's hash can have.
func (a *Authority) highestBcryptCost(s *snapshot) int {
	highest := max(a.passwords.cost, s.highestCost)
	if a.htpasswd != nil {
		highest = max(highest, a.htpasswd.highestCost(a.now()))
	}
	return highest
}

// parseBcryptCost validates a bcrypt hash and returns its cost.
func parseBcryptCost(hash string) (int, error) {
	m := bcryptHashGrammar.FindStringSubmatch(hash)
	if m == nil {
		return 0, fmt.Errorf("not a bcrypt hash of cost 4 to %d ($2a$, $2b$ or $2y$)", maxCost)
	}
	return strconv.Atoi(m[1])
}
