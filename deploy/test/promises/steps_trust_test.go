//go:build linux && amd64

package promises

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

func (d drawer) drawMove() step {
	s := drawVariant("", "wrong")(d)
	s.at = "shop"
	return s
}

// awaitShopsTrust waits until the shop has tried the centre's current identity, and reports whether it confirms it.
func (w *world) awaitShopsTrust(ctx context.Context) (isConfirmed bool, err error) {
	err = poll(ctx, w.stretchTimeout(reactionTimeout), func() error {
		trust, err := w.operator().SiteTrust(ctx, admin.SiteSelector{Site: "shop"})
		isConfirmed = trust.Counts[admin.TrustConfirmed] == 1
		if err == nil && trust.Counts[admin.TrustRequested] == 1 && !w.isCut["shop"] {
			return errNoClaim
		}
		return err
	})
	return isConfirmed, err
}

// moveCentre offers the sites another URL. After a crash and a start with its old flags, a shop that has confirmed
// must use that URL. It must never use a wrong one.
func (w *world) moveCentre(ctx context.Context, s step) error {
	url, err := w.link.addEntrance(w.host)
	if err != nil {
		return err
	}
	isWrong := s.how == "wrong"
	if isWrong {
		url += "/wrong"
	}
	if _, err := w.operator().EditSiteTrust(ctx, admin.SiteTrustEdit{URL: &url}); err != nil {
		return err
	}
	isConfirmed, err := w.awaitShopsTrust(ctx)
	if err != nil {
		return err
	}
	defer w.setCut("shop", true)() // the shop must not learn the URL again
	if err := w.restart(ctx, step{at: "shop", how: "kill"}); err != nil {
		return err
	}
	var status admin.EdgeStatus
	if err := poll(ctx, w.stretchTimeout(reactionTimeout), func() (err error) {
		if status, err = w.shop.admin.EdgeStatus(ctx); err == nil && status.Poller == "" {
			err = errNoClaim
		}
		return err
	}); err != nil {
		return err
	}
	switch hasMoved := status.Centre == url; {
	case isConfirmed && !hasMoved, isWrong && hasMoved:
		return &violation{claimTrust, fmt.Errorf("the shop follows %s after the offer of %s; confirmed: %v", status.Centre, url, isConfirmed)}
	case !isConfirmed && !isWrong:
		return errNoClaim
	}
	w.tally.add(string(claimTrust), 1, 1)
	return nil
}

// replaceBundleKey replaces the centre's key. A shop that has confirmed that must refuse a bundle with the old one.
func (w *world) replaceBundleKey(ctx context.Context, s step) error {
	if err := w.pushRelease(ctx, s, buildImage(s.image)); err != nil {
		return err
	}
	if err := w.addPin(ctx, s); err != nil {
		return err
	}
	old, err := readArchive(w.operator().ExportBundle(ctx, admin.BundleRequest{Site: "shop", AllowIncomplete: true}))
	if err != nil {
		return err
	}
	key, err := w.operator().SigningKey(ctx, true)
	if err == nil && w.ship.isUp() {
		err = w.ship.admin.TrustKey(ctx, key.Key, []string{"**"})
	}
	if err != nil {
		return err
	}
	if isConfirmed, err := w.awaitShopsTrust(ctx); !isConfirmed {
		return cmp.Or[error](err, &denial{claimTrust, "the shop has not confirmed the key"})
	}
	w.oldKeyBundle = old
	return w.checkReplacedKey(ctx, s)
}

// checkReplacedKey offers the shop a bundle with the key whose replacement it has confirmed. It must refuse that,
// whatever the centre has told it since.
func (w *world) checkReplacedKey(ctx context.Context, _ step) error {
	if w.oldKeyBundle == nil {
		return errNoClaim
	}
	if _, err := w.awaitShopsTrust(ctx); err != nil {
		return err
	}
	switch _, err := w.shop.admin.ImportBundle(ctx, bytes.NewReader(w.oldKeyBundle), admin.ImportOptions{DryRun: true}); {
	case err == nil:
		return &violation{claimTrust, errors.New("the shop accepts the replaced key")}
	case client.StatusCode(err) != http.StatusForbidden:
		return err
	}
	w.tally.add(string(claimTrust), 1, 1)
	return nil
}
