//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"syscall"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// The two sides of a failover. Zone a has the quorum, goes on alone for a while, and is then lost.
const (
	oldSide = "old"
	newSide = "new"
)

// sideRepo has the images that the sides change. They are not among the confirmed tags, which every node must serve.
const sideRepo = "pos/sides"

// sides is what the two sides of a failover have acknowledged.
type sides struct {
	side     string                // the one that runs; "" until zone a is alone
	prepared map[string]sideChange // by the variant and the side; each can be made once
	made     []sideChange

	releases            map[string]image // what pos/till:stable names on each side
	shopHas             image
	hasShopAskedOldSide bool
}

// sideChange is a change that a client asks for.
type sideChange struct {
	subject      string // as "flotilla recover --rejoin" must name it
	side         string
	isRevocation bool
	apply        func(context.Context, *machine) error
	// check returns nil if the node has the change. It is nil for one that no command repeats.
	check func(context.Context, *machine) error
}

// sideChanges are the variants of the action "change".
var sideChanges = []string{
	"push", "move", "release", "delete", "block", "remove", "rotate", "block-name", "remove-site", "enrol", "quota",
}

// prepareSides creates all that each side may change later, a release for the shop, and a tag that retention will remove.
func (w *world) prepareSides(ctx context.Context, _ step) error {
	if w.sides.side != "" {
		return fmt.Errorf("%w: the sides have parted", errNoClaim)
	}

	first := buildImage("plain-release")
	w.sides = sides{prepared: map[string]sideChange{}, releases: map[string]image{oldSide: first, newSide: first}, shopHas: first}
	for _, side := range []string{oldSide, newSide} {
		for _, how := range sideChanges {
			c, err := w.prepareChange(ctx, how, side)
			if err != nil {
				return fmt.Errorf("%w: %v", errStuck, err)
			}
			c.side = side
			w.sides.prepared[how+side] = c
		}
	}

	// A rule that would remove a tag at once needs a confirmation, so the tags follow it.
	const document = `{retention: [{repositories: [pos/builds], newest: 1, ignore: [` + admin.IgnorePulls + `]}]}`
	registry := w.nodeAt("centre").registry
	return require(ctx,
		func() error { return errorOf(w.operator().ApplyDocument(ctx, []byte(document), client.ApplyOptions{})) },
		func() error { return registry.push(ctx, "pos/builds", "expired", buildImage("plain-expired")) },
		func() error { return registry.push(ctx, "pos/builds", "newest", buildImage("plain-newest")) },
		func() error { return registry.push(ctx, "pos/till", "stable", first) },
		func() error { return w.addPin(ctx, step{repo: "pos/till", tag: "stable", at: "shop"}) },
	)
}

func (w *world) prepareChange(ctx context.Context, how, side string) (c sideChange, err error) {
	label := w.makeName(how + "-" + side)
	switch how {
	case "push", "move", "release", "delete", "block":
		return w.prepareImageChange(ctx, how, side, label)

	case "enrol":
		request := admin.NewSite{Name: label, SiteEdit: admin.SiteEdit{Allow: []string{"**"}}}
		token, err := w.operator().AddSite(ctx, request)
		c.subject = "site/" + label
		c.apply = func(ctx context.Context, m *machine) error { return errorOf(enrolSite(ctx, m, label, token.Token)) }
		return c, err
	case "quota":
		c.subject = "quota/"
		c.apply = func(ctx context.Context, m *machine) error {
			return errorOf(m.admin.SetQuota(ctx, admin.Quota{Repositories: []string{label}, Bytes: 1 << 20}))
		}
		return c, nil
	}
	return w.prepareWithdrawal(ctx, how, label)
}

func (w *world) prepareImageChange(ctx context.Context, how, side, label string) (c sideChange, err error) {
	n := name{sideRepo, label}
	before := buildImage("plain-before-" + label)
	after := buildImage("index-" + label)
	if how == "release" {
		n = name{"pos/till", "stable"}
	} else if how != "push" {
		err = w.nodeAt("centre").registry.push(ctx, n.repo, n.tag, before)
	}

	c.subject = n.repo + ":" + n.tag
	expectStatus := func(want int) {
		c.isRevocation = true
		c.check = func(ctx context.Context, m *machine) error {
			if err := m.registry.pull(ctx, target{name: n}); statusOf(err) != want {
				return fmt.Errorf("a pull has the result %v, want the status %d", err, want)
			}
			return nil
		}
	}
	switch how {
	case "delete":
		expectStatus(http.StatusNotFound)
		c.apply = func(ctx context.Context, m *machine) error {
			return errorOf(m.registry.send(ctx, http.MethodDelete, "/v2/"+n.repo+"/manifests/"+n.tag, blob{}))
		}
	case "block":
		expectStatus(http.StatusForbidden)
		c.subject = n.repo + "@" + before.Digest.String()
		c.apply = func(ctx context.Context, m *machine) error {
			return errorOf(m.admin.AddBlock(ctx, admin.NewBlock{Repository: n.repo, Digest: before.Digest, Reason: "it's $bad"}))
		}
	default:
		c.check = func(ctx context.Context, m *machine) error {
			return m.registry.pull(ctx, target{name: n, digest: after.Digest})
		}
		c.apply = func(ctx context.Context, m *machine) error {
			if how == "release" {
				w.sides.releases[side] = after
			}
			return m.registry.push(ctx, n.repo, n.tag, after)
		}
	}
	return c, err
}

func (w *world) prepareWithdrawal(ctx context.Context, how, label string) (sideChange, error) {
	makeGrant := w.grantAccount
	if how == "remove-site" {
		makeGrant = w.grantSite
	}
	g, err := makeGrant(ctx, label, "remove")

	c := sideChange{subject: " " + label, isRevocation: true}
	c.apply = func(ctx context.Context, m *machine) error {
		switch how {
		case "remove":
			return errorOf(m.admin.RemoveAccount(ctx, label, false))
		case "rotate":
			return errorOf(m.admin.RotateSecret(ctx, label, admin.NewSecret{}))
		case "block-name":
			return errorOf(m.admin.BlockName(ctx, admin.NewBlockedName{Name: label}, false))
		}
		return errorOf(m.admin.RemoveSite(ctx, label))
	}
	c.check = func(ctx context.Context, m *machine) error { return w.expectRefused(ctx, g.credentials, []*machine{m}) }
	return c, err
}

// isolateZone stops all nodes outside zone a, once they have all its changes and blobs. The shop loses its link.
func (w *world) isolateZone(ctx context.Context, _ step) error {
	if w.sides.prepared == nil || w.sides.side != "" {
		return fmt.Errorf("%w: the sides are not prepared, or have parted", errNoClaim)
	}

	err := require(ctx, func() error { return w.checkShopServes(ctx, w.sides.shopHas) }, func() error {
		status, err := w.nodeAt("a").admin.Status(ctx)
		isNeeded := !status.VotesMoving && slices.Contains(status.Votes.NeededZones, "a")
		if err == nil && (!isNeeded || !readForecast(status, "a").hasCopiesElsewhere) {
			return fmt.Errorf("zone a lacks the quorum, or has the only copy of a blob: %s", status.Votes.Summary)
		}
		return err
	})
	if err != nil {
		return err
	}

	w.setCut("shop", true)

	// The mesh may write between two kills. Zone b stops last, because a failover to it is refused if zone c has more.
	for _, zone := range []string{"c", "b"} {
		if err := w.stopWhenCurrent(ctx, w.machinesAt(zone)); err != nil {
			return err
		}
	}
	w.sides.side = oldSide
	return w.settle(ctx)
}

// stopWhenCurrent kills the nodes once each has applied all that is committed.
func (w *world) stopWhenCurrent(ctx context.Context, machines []*machine) error {
	for _, m := range machines {
		err := require(ctx, func() error {
			list, err := m.admin.Audit(ctx, client.AuditQuery{Limit: 1})
			if len(list.Warnings) > 0 {
				return fmt.Errorf("%s: %s", m.Name, list.Warnings)
			}
			return err
		})
		if err != nil {
			return err
		}
	}

	for _, m := range machines {
		m.stop(syscall.SIGKILL)
	}
	return nil
}

// switchSides kills zone a, starts the other nodes, and fails over to zone b.
func (w *world) switchSides(ctx context.Context, _ step) error {
	if w.sides.side != oldSide {
		return fmt.Errorf("%w: zone a is not alone", errNoClaim)
	}
	if err := w.stopWhenCurrent(ctx, w.machinesAt("a")); err != nil {
		return err
	}

	w.sides.side = newSide
	if err := w.startWithoutLeader(ctx, w.listMembers()); err != nil {
		return err
	}
	return w.failOver(ctx, step{at: "b"})
}

// changeOnSide makes the prepared change how on the side that runs.
func (w *world) changeOnSide(ctx context.Context, s step) error {
	c, isPrepared := w.sides.prepared[s.how+w.sides.side]
	if !isPrepared {
		return fmt.Errorf("%w: the change is not prepared, or was made already", errNoClaim)
	}
	delete(w.sides.prepared, s.how+w.sides.side)

	// After an attempt without an answer, the model would not know what the side has.
	if err := c.apply(ctx, w.nodeAt("centre")); err != nil {
		return fmt.Errorf("%w: %v", errStuck, err)
	}
	w.sides.made = append(w.sides.made, c)
	return nil
}

// expireOnSide lets hours pass, until retention has removed a tag on the side that runs.
func (w *world) expireOnSide(ctx context.Context, _ step) error {
	if w.sides.side == "" {
		return fmt.Errorf("%w: the sides have not parted", errNoClaim)
	}
	return require(ctx, func() error { return w.checkGone(ctx, step{repo: "pos/builds", tag: "expired", how: "later"}) })
}

// contactSide gives the shop its link until it serves the release of the side that runs. After the failover, it must be held
// if it has a lost release. It must not be held unless it has spoken to zone a since the sides parted.
func (w *world) contactSide(ctx context.Context, _ step) error {
	if w.sides.side == "" {
		return fmt.Errorf("%w: the sides have not parted", errNoClaim)
	}
	defer w.setCut("shop", false)()

	release := w.sides.releases[w.sides.side]
	hasLostRelease := w.sides.side == newSide && w.sides.shopHas.Digest != buildImage("plain-release").Digest &&
		w.sides.shopHas.Digest == w.sides.releases[oldSide].Digest
	mayBeHeld := w.sides.side == newSide && w.sides.hasShopAskedOldSide

	var wasHeld bool
	err := poll(ctx, settleTimeout, func() error {
		site, err := w.operator().Site(ctx, "shop")
		if err == nil && site.State == admin.SiteHeld && !wasHeld {
			wasHeld = true
			if !mayBeHeld {
				return nil
			}
			_, err = w.operator().ResumeSites(ctx, admin.SiteSelector{Site: "shop"})
		}
		if err == nil && site.State != admin.SiteComplete {
			return fmt.Errorf("the shop is %s: %s", site.State, site.Why)
		}
		return cmp.Or(err, w.checkShopServes(ctx, release))
	})

	switch {
	case err != nil:
		return fmt.Errorf("%w: %v", errStuck, err)
	case wasHeld && !mayBeHeld:
		return &violation{claimReturned, errors.New("the shop is held, although the centre has lost nothing that it knows")}
	case hasLostRelease && !wasHeld:
		return &violation{claimSnapshot, errors.New("the shop has given up a release that the failover has lost")}
	}
	w.sides.shopHas = release
	w.sides.hasShopAskedOldSide = w.sides.side == oldSide
	return nil
}

func (w *world) checkShopServes(ctx context.Context, release image) error {
	outline, err := w.shop.admin.Outline(ctx, "pos/till", "stable")
	if err == nil && outline.Digest != release.Digest {
		return fmt.Errorf("the shop serves %s, want %s", outline.Digest, release.Digest)
	}
	return err
}
