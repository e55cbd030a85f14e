//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	claimKeptRelease  claim = "earlier release kept"
	claimWithoutImage claim = "site without image"
)

// checkKeptRelease pulls the step's untagged image, if the centre calls it an earlier release and counts its space.
func (w *world) checkKeptRelease(ctx context.Context, s step) error {
	return w.verify(ctx, check{claim: claimKeptRelease, at: w.nodeAt("centre"), read: func(inventory) ([]target, error) {
		list, err := w.operator().UntaggedImages(ctx, s.repo)
		isKept := func(i admin.UntaggedImage) bool {
			return i.Digest == s.target().digest && i.Retention != nil && i.Retention.IsEarlierRelease && i.Retention.Goes.IsZero()
		}
		if !slices.ContainsFunc(list.Images, isKept) || list.EarlierReleases.Bytes == 0 {
			return nil, cmp.Or(err, errNoClaim)
		}
		return []target{s.target()}, nil
	}})
}

// expectShopWarning waits until the centre and the shop both warn if, and only if, a pull of the step's tag at the shop is refused.
func (w *world) expectShopWarning(ctx context.Context, s step) error {
	err := poll(ctx, settleTimeout, func() error {
		pullErr := w.shop.registry.pull(ctx, s.target())
		if pullErr != nil && !isRefusal(pullErr) {
			return pullErr
		}
		for _, m := range []*machine{w.nodeAt("centre"), w.shop} {
			status, err := m.admin.Status(ctx)
			if err != nil {
				return err
			}
			warns := slices.ContainsFunc(status.Warnings, func(one admin.Warning) bool {
				return one.Code == "site-without-image" && one.Severity == admin.SeverityWarning
			})
			if warns != (pullErr != nil) {
				return fmt.Errorf("the pull of %s gives %v, and %s has the warnings %+v", s.target(), pullErr, m.Name, status.Warnings)
			}
		}
		return nil
	})
	if err != nil {
		return &violation{claimWithoutImage, err}
	}
	w.tally.add(string(claimWithoutImage), 1, 1)
	return nil
}
