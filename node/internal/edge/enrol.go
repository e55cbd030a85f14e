package edge

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	enrolmentID = "enrolment"
	secretUse   = "site secret" // binds the sealed secret to its purpose
)

// enrolment is the stored identity of a site. The upstream * has a copy of the secret, which a
// configuration document may remove; this record restores it.
type enrolment struct {
	Sealed []byte `json:"sealed"` // the encrypted secret
	// AskedName is the name for which the secret was made. A disk that is cloned before its enrolment
	// makes a new secret under its new name.
	AskedName string `json:"askedName,omitempty"`
	Name      string `json:"name,omitempty"` // as the centre has confirmed it; "" until then
	// TokenHash is that of the token with which the centre has confirmed the secret. Earlier releases stored none.
	TokenHash string `json:"tokenHash,omitempty"`
}

func enrolmentTable() settings.Table[enrolment] {
	return settings.Table[enrolment]{Prefix: "edge-identity/", Noun: "enrolments", Max: 1}
}

// loadEnrolment returns the stored record, which is zero if there is none.
func loadEnrolment(from settings.Reader) (enrolment, error) {
	rows, err := enrolmentTable().Rows(from)
	if err != nil || len(rows) == 0 {
		return enrolment{}, err
	}
	return rows[0].Value, nil
}

// SecretKinds declares the site's credential.
func SecretKinds() []sealed.Kind {
	return []sealed.Kind{{
		Name: "site-credential", What: "a site's credential at its centre", Where: sealed.Encrypted,
		Replace: "run `flotilla edge add NAME --replace` at the centre, and put the token into the file of `--edge-token-file`",
		Purpose: secretUse, List: sealed.InRow(enrolmentTable().Prefix, "sealed", secretUse),
	}}
}

var errUnreadableCredential = errors.New("the site's credential was encrypted with another secret of the mesh: add that secret as the second line of the secret file and restart the node, or give the site a token from flotilla edge add NAME --replace")

// prepareSecret returns the site's record and secret, and first creates the secret if there is none. The secret is
// "" if it cannot be decrypted.
func (s *Site) prepareSecret(ctx context.Context) (record enrolment, secret string, err error) {
	_, err = settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) (err error) {
		if record, err = loadEnrolment(p); err != nil {
			return err
		}
		if len(record.Sealed) > 0 {
			secret, _, err = s.cfg.Unseal(secretUse, record.Sealed)
			if isClone := record.Name == "" && record.AskedName != s.cfg.Name; err != nil || !isClone {
				return nil
			}
		}
		record = enrolment{AskedName: s.cfg.Name}
		secret = sitelist.NewSecret()
		if record.Sealed, err = s.cfg.Seal(secretUse, secret); err != nil {
			return err
		}
		return enrolmentTable().Put(p, enrolmentID, record)
	})
	return record, secret, err
}

// obtainCredentials returns the site's credentials, and enrols the site first if it is not enrolled. If
// wasRefused, it enrols again, because the centre may have been restored to a state before the enrolment. A
// centre that has removed the site refuses the new enrolment.
//
// Another token gets another secret, or it would bring back a credential that was stolen or cloned. The stored
// secret, readable or not, is replaced only once the centre has accepted the new one.
func (p *poller) obtainCredentials(ctx context.Context, wasRefused bool) (credentials, error) {
	record, secret, err := p.prepareSecret(ctx)
	if err != nil {
		return credentials{}, fmt.Errorf("the site's secret cannot be stored: %w", err)
	}
	recordFlags := func(r *centreRecord) { r.recordFlags(p.cfg.NodeID, p.route.flags, p.cfg.Alive()) }
	if err := updateCentreRecord(ctx, p.cfg.Settings, recordFlags); err != nil {
		return credentials{}, err
	}
	isReadable := secret != ""
	if isReadable && record.Name != "" && !wasRefused {
		return credentials{record.Name, secret}, nil
	}
	token, err := p.cfg.ReadToken()
	isOtherToken := record.TokenHash != sitelist.HashSecret(token)
	switch {
	case !isReadable && (token == "" || !isOtherToken):
		return credentials{}, errUnreadableCredential
	case err != nil || token == "":
		return credentials{}, cmp.Or(err, errors.New("there is no enrolment token: run flotilla edge add at the centre, and give the token with --edge-token-file"))
	case !isReadable, record.Name != "" && isOtherToken:
		secret = p.chooseNextSecret(token)
	}
	as, err := p.enrol(ctx, cmp.Or(record.Name, p.cfg.Name), token, secret)
	if err != nil && !isReadable {
		err = fmt.Errorf("%w; its token did not help: %w", errUnreadableCredential, err)
	}
	return as, err
}

// chooseNextSecret returns the same new secret for each attempt with a token, so that a lost answer does no harm.
func (p *poller) chooseNextSecret(token string) string {
	if p.nextToken != token {
		p.nextToken = token
		p.nextSecret = sitelist.NewSecret()
	}
	return p.nextSecret
}

// enrol registers secret at the centre, and then stores it.
func (f *follower) enrol(ctx context.Context, name, token, secret string) (credentials, error) {
	response, err := f.centre.enrol(ctx, sitelist.EnrolRequest{Token: token, Name: name, MeshID: f.cfg.MeshID(), SecretHash: sitelist.HashSecret(secret)})
	if err == nil {
		err = updateCentreRecord(ctx, f.cfg.Settings, (*centreRecord).forgetOffer)
	}
	if err == nil && f.cfg.OnEnrolled != nil {
		err = f.cfg.OnEnrolled(ctx, response)
	}
	if err != nil {
		return credentials{}, err
	}
	record := enrolment{AskedName: f.cfg.Name, Name: response.Name, TokenHash: sitelist.HashSecret(token)}
	if record.Sealed, err = f.cfg.Seal(secretUse, secret); err != nil {
		return credentials{}, err
	}
	if _, err := settings.Update(ctx, f.cfg.Settings, actor, func(p *settings.Plan) error { return enrolmentTable().Put(p, enrolmentID, record) }); err != nil {
		return credentials{}, err
	}
	f.cfg.Log.Info("the site is enrolled", "site", record.Name, "centre", f.route.URL)
	return credentials{record.Name, secret}, nil
}

// mirrorCentre makes the centre the upstream *, unless it is already.
func (f *follower) mirrorCentre(ctx context.Context, as credentials) error {
	return f.cfg.Mirror.FollowCentre(ctx, mirror.Centre{URL: f.route.URL, CA: f.route.CA, Site: as.name, Secret: as.secret})
}
