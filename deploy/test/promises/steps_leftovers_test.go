//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// undeleteRepository is "flotilla undelete --all". Its dry run must name the step's tag as the only one that stays deleted.
func (w *world) undeleteRepository(ctx context.Context, s step) error {
	query := admin.UndeleteQuery{Repository: s.repo}
	preview, err := w.operator().PreviewUndelete(ctx, query)
	if err != nil {
		return err
	}
	if len(preview.Refused) != 1 || preview.Refused[0].Name != s.repo+":"+s.tag {
		return &violation{claimBlocked, fmt.Errorf("the dry run refuses %v", preview.Refused)}
	}
	if _, err := w.operator().Undelete(ctx, query); !isRefusal(err) {
		return cmp.Or[error](err, &violation{claimBlocked, fmt.Errorf("%s has returned", s.tag)})
	}
	return nil
}

// checkHandover lets a new administrator make a site token, and removes the account. The answer must name the token, and
// each node that is down.
func (w *world) checkHandover(ctx context.Context, _ step) error {
	name := w.makeName("founder")
	made, err := w.operator().AddAccount(ctx, admin.NewAccount{Name: name, Kind: admin.RobotAccount, Admin: true})
	if err != nil {
		return err
	}
	founder := client.New(client.Config{Server: w.nodeAt("centre").registry.url, Account: name, Password: made.Secret})
	token := admin.NewSiteToken{Name: name, Names: "kiosk-*", Uses: 1, SiteEdit: admin.SiteEdit{Allow: []string{"**"}}}
	if _, err := founder.AddSiteToken(ctx, token); err != nil {
		return err
	}
	done, err := w.operator().RemoveAccount(ctx, name, false)
	if err != nil {
		return err
	}
	isUnnamed := func(m *machine) bool { return !m.isUp() && !slices.Contains(done.Unconfirmed, m.Name) }
	want := []admin.AuthoredGrant{{Kind: admin.GrantSiteToken, Name: name, By: name}}
	if !slices.Equal(done.Handover.Grants, want) || slices.ContainsFunc(w.centre, isUnnamed) {
		return &violation{claimWithdrawn, fmt.Errorf("the removal names %v, and the members %v", done.Handover.Grants, done.Unconfirmed)}
	}
	return nil
}

// checkUnconfirmedMembers requires that "flotilla block list" names each node that has been down since before the last block.
func (w *world) checkUnconfirmedMembers(ctx context.Context, _ step) error {
	list, err := w.operator().Blocks(ctx)
	if err != nil {
		return err
	}
	for _, m := range w.centre {
		if !m.isUp() && !slices.Contains(list.UnconfirmedMembers, m.Name) {
			return &violation{claimBlocked, fmt.Errorf("%s is down, but is not named as unconfirmed", m.Name)}
		}
	}
	return nil
}
