package auth

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const maxWorkloadTokenLength = 8 << 10

// workloadLogin records how a workload has logged in. The mesh's tokens carry it as a claim, so that
// every node ends them with the presented token, with its key, and with its trust entry. It is immutable.
type workloadLogin struct {
	Issuer  string `json:"iss"`
	Subject string `json:"sub,omitempty"` // for the audit log; may be shortened
	Binding string `json:"bnd"`           // see trustBinding.id
	Key     string `json:"jkt"`           // idp.Key.ShortThumbprint of the issuer's key
	Expiry  int64  `json:"exp"`           // Unix seconds

	isByPassword bool // the request itself has a password from ExchangeToken; tokens do not carry this
}

// hasExpired reports whether the presented token has expired at now. w may be nil.
func (w *workloadLogin) hasExpired(now time.Time) bool { return w != nil && now.Unix() >= w.Expiry }

// Workload returns the issuer and subject of the token with which p has logged in. ok is false if p has
// used no workload's token.
func (p Principal) Workload() (issuer, subject string, ok bool) {
	if p.workload == nil {
		return "", "", false
	}
	return p.workload.Issuer, p.workload.Subject, true
}

// limitExpiry returns t, or the expiry of the presented token if that is earlier. w may be nil.
func (w *workloadLogin) limitExpiry(t time.Time) time.Time {
	if w != nil && w.Expiry <= t.Unix() {
		return time.Unix(w.Expiry, 0)
	}
	return t
}

var errTrustWithdrawn = oci.ErrUnauthorized.Because("the trust entry or the issuer's key has changed since the login: log in again")

// isWorkloadToken reports whether a password is a workload's token, or was exchanged for one. No account's own
// password is as long.
func isWorkloadToken(password string) bool {
	return len(password) > maxPasswordLength && idp.LooksLikeToken(strings.TrimPrefix(password, exchangedPasswordPrefix))
}

func (a *Authority) principalOfWorkload(s *snapshot, robot string, login *workloadLogin) (Principal, error) {
	acc := s.accounts[robot]
	if acc == nil || acc.kind != admin.RobotAccount {
		return Principal{}, oci.ErrUnauthorized.Because("the token is trusted, but there is no robot %s", robot)
	}
	if err := acc.checkUsable(a.nowForAccountExpiry(acc)); err != nil {
		return Principal{}, err
	}
	return Principal{name: robot, generation: acc.generation, workload: login}, nil
}

// loginWorkload authenticates a robot by a workload's token, and counts a refusal for the metrics.
func (a *Authority) loginWorkload(r *http.Request, robot, token string) (Principal, error) {
	// In cmd.exe, "echo %TOKEN% | docker login" sends the blank before the pipe.
	p, err := a.identifyWorkload(r, robot, strings.TrimSpace(token))
	if errors.Is(err, oci.ErrUnauthorized) {
		a.refusals.token.Add(1)
	} else {
		a.refusals.countIfRefused(err)
	}
	return p, err
}

func (a *Authority) identifyWorkload(r *http.Request, robot, token string) (Principal, error) {
	if len(token) > maxWorkloadTokenLength {
		return Principal{}, oci.ErrUnauthorized.Because("the token is longer than %d KiB", maxWorkloadTokenLength>>10)
	}
	if CheckRobotName(robot) != nil {
		return Principal{}, oci.ErrUnauthorized.Because("the user name for a token must be the name of a robot")
	}
	s, err := a.currentSnapshot()
	if err != nil {
		return Principal{}, err
	}
	if strings.HasPrefix(token, exchangedPasswordPrefix) {
		return a.identifyExchangedPassword(r.Context(), robot, token, 0)
	}
	header := "Basic " + base64.StdEncoding.EncodeToString([]byte(robot+":"+token)) // also for a login through a form
	if p, ok := a.findCachedLogin(s, header); ok {
		return p, nil
	}
	login, err := a.verifyWorkloadRateLimited(r, s, robot, token)
	if err != nil {
		return Principal{}, err
	}
	p, err := a.principalOfWorkload(s, robot, login)
	if err == nil {
		a.cacheLogin(s, header, p)
	}
	return p, err
}

// verifyWorkloadRateLimited verifies a workload's token, and requests fresh issuer keys if no stored key
// verifies it. Only a token that no trusted key has signed is rate-limited, and only after the verification:
// the machines of one cluster must not lock out the other clients at their address. Expiry is checked first,
// because machines keep sending expired tokens whose keys may be gone.
func (a *Authority) verifyWorkloadRateLimited(r *http.Request, s *snapshot, robot, token string) (*workloadLogin, error) {
	issuerName, err := idp.Screen(token, a.now())
	if err != nil {
		return nil, oci.ErrUnauthorized.Because("%v", err)
	}
	login, err := a.matchTrustEntries(r.Context(), s, issuerName, robot, token, a.now())
	if err != errNoTrustedKey {
		return login, err
	}
	issuer := s.trust.issuers[issuerName]
	bucket := a.failedLoginLimiter(a.untrustedTokenRates, r, s)
	if bucket.TokensAt(a.now()) < 1 {
		a.noteUnknownKey(issuer)
		return nil, oci.ErrTooManyRequests.Because("too many tokens from this address are not signed with a key that this registry trusts")
	}
	if issuer != nil && issuer.isFetched {
		a.requestIssuerKeys(r.Context(), issuer)
		if s, err = a.currentSnapshot(); err != nil {
			return nil, err
		}
		if login, err = a.matchTrustEntries(r.Context(), s, issuerName, robot, token, a.now()); err != errNoTrustedKey {
			return login, err
		}
	}
	bucket.ReserveN(a.now(), 1)
	a.noteUnknownKey(issuer)
	// An unknown issuer and an unknown key get one message, which does not tell whom the mesh trusts.
	return nil, oci.ErrUnauthorized.Because("the token is not signed with a key that this registry trusts for the issuer %.200q", issuerName)
}

var (
	errNoTrustedKey     = errors.New("no trusted key has signed the token")
	errNoMatchingClaims = errors.New("no trust entry matches the token's claims")
)

// matchTrustEntries finds a trust entry that lets the token log in as robot at the given time. Anybody can get a
// genuine token from a public CI service, so a refusal reveals nothing of the entries: it quotes only the token,
// and is the same whether or not the robot exists.
func (a *Authority) matchTrustEntries(ctx context.Context, s *snapshot, issuerName, robot, text string, at time.Time) (*workloadLogin, error) {
	issuer := s.trust.issuers[issuerName]
	if issuer == nil {
		return nil, errNoTrustedKey
	}
	refusal := errNoTrustedKey
	var subject string
	var mismatches []string
	isAddressedHere := false
	for _, e := range issuer.entries {
		token, err := s.trust.keysOf(issuer, e).VerifyOrigin(ctx, text, issuerName)
		if err != nil {
			continue
		}
		if err := token.Check(e.audience, at); err != nil {
			if refusal == errNoTrustedKey || !errors.Is(err, idp.ErrAudience) {
				refusal = oci.ErrUnauthorized.Because("%v", err)
			}
			continue
		}
		isAddressedHere = true
		subject = fmt.Sprintf("%.200s", token.Subject)
		for _, b := range e.bindings {
			if b.robot != robot {
				continue
			}
			names := b.findMismatches(token)
			if len(names) == 0 {
				return &workloadLogin{Issuer: issuerName, Subject: subject, Binding: b.id, Key: token.Signer.ShortThumbprint(), Expiry: token.Expiry.Unix()}, nil
			}
			if mismatches == nil || len(names) < len(mismatches) {
				mismatches = names
			}
		}
	}
	if !isAddressedHere {
		return nil, refusal
	}
	if mismatches != nil {
		a.mismatchLog.Do(func() {
			a.log.Info("a workload's token does not match the claims of its robot", "robot", robot, "issuer", issuerName, "subject", subject, "claims", strings.Join(mismatches, ","))
		})
	}
	return nil, oci.ErrUnauthorized.Because("the token is valid, but no trust entry lets its claims log in as %s; its subject is %q", robot, subject).Wrap(errNoMatchingClaims)
}
