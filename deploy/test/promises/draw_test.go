//go:build linux && amd64

package promises

import (
	"fmt"
	"maps"
	"slices"
)

func (d drawer) pickNode() string     { return pick(d.t, "a1", "a1", "a2", "a2", "b1", "c1") }
func (d drawer) pickRepo() string     { return pick(d.t, "pos/till", "pos/till", "pos/pay") }
func (d drawer) pickTag() string      { return pick(d.t, "stable", "stable", "v1", "v2", expiringTag) }
func (d drawer) pickPlatform() string { return pick(d.t, "", "", "", "amd64", "arm64") }

// pickPlace returns one of the places, or one of the sites if the script has it.
func (d drawer) pickPlace(sites topic, places ...string) string {
	if d.has(sites & shop) {
		places = append(places, "shop", "shop")
	}
	if d.has(sites & ship) {
		places = append(places, "ship", "ship")
	}
	return pick(d.t, places...)
}

// pickImage returns an image that was pushed, most often the last.
func (d drawer) pickImage() step {
	last := d.images[len(d.images)-1]
	return pick(d.t, last, last, pick(d.t, d.images...))
}

func (d drawer) pickNewImage() string {
	return fmt.Sprintf("%s-%d", pick(d.t, d.kinds...), len(d.images)+1)
}

func (p *plan) noteImage(repo string, s step) step {
	p.images = append(p.images, step{repo: repo, tag: s.tag, image: s.image})
	return s
}

func (p *plan) isUpstreamOffline() bool {
	return p.last("upstream").how == "offline" || p.last("take-over") != step{}
}

func drawVariant(variants ...string) func(drawer) step {
	return func(d drawer) step { return step{how: pick(d.t, variants...)} }
}

func drawPlaceAndVariant(variants ...string) func(drawer) step {
	return func(d drawer) step {
		return step{at: d.pickPlace(shop|ship, d.pickNode(), pick(d.t, d.zone, "centre")), how: pick(d.t, variants...)}
	}
}

func (d drawer) drawNode() step { return step{at: d.pickNode()} }

func (d drawer) drawPush() step {
	s := step{repo: d.pickRepo(), tag: d.pickTag(), image: d.pickNewImage(), at: d.pickNode()}
	switch n := drawBelow(d.t, 12); {
	case n == 0:
		s.tag = ""
	case n == 1:
		s.tag = "own-digest"
	case n < 4 && len(d.images) > 0:
		s.image = d.pickImage().image
	case n < 7 && len(d.images) > 0:
		if old := d.pickImage(); old.repo != mirroredRepo {
			s.repo, s.tag = old.repo, old.tag
		}
	}
	hasLarge := slices.ContainsFunc(d.images, func(i step) bool { return i.image == "large" })
	if d.has(survival) && !hasLarge && d.last("survive").how != "zone" && drawBelow(d.t, 3) > 0 {
		// Only one, because each copy takes seconds. Only zone a has the two nodes to confirm it alone.
		s.image, s.at = "large", pick(d.t, "a1", "a2")
	}
	if d.isUpstreamOffline() {
		s.repo = pick(d.t, s.repo, mirroredRepo)
	}
	return d.noteImage(s.repo, s)
}

func (d drawer) drawPublish() step {
	return d.noteImage(mirroredRepo, step{repo: mirroredRepo, tag: d.pickTag(), image: d.pickNewImage(), at: "upstream"})
}

func (d drawer) drawSignature() step {
	s := d.pickImage()
	s.tag, s.at, s.how, s.platform = "", d.pickNode(), pick(d.t, "tag", "referrer"), pick(d.t, "", "", "arm64")
	if drawBelow(d.t, 4) == 0 { // as with COSIGN_REPOSITORY
		s.repo, s.how = "pos/signatures", "tag"
	}
	if s.repo == mirroredRepo && !d.isUpstreamOffline() {
		s.at = "upstream"
	}
	return s
}

func (d drawer) drawPull() step {
	s := d.pickImage()
	s.at, s.platform = d.pickPlace(shop, "a1", "a2", "b1", "c1"), pick(d.t, "", "amd64", "amd64", "arm64")
	return s
}

// drawRead often adds a new image, whose layer is still in transit or only at the upstream.
func (d drawer) drawRead() step {
	s := d.pickImage()
	if d.steps[len(d.steps)-1].action != "read" && drawBelow(d.t, 3) > 0 {
		s = step{action: "push", repo: d.pickRepo(), tag: d.pickTag(), image: fmt.Sprint("medium-", len(d.images)+1), at: d.pickNode()}
		if d.has(mirroring) && drawBelow(d.t, 3) > 0 {
			s.action, s.repo, s.at = "publish", mirroredRepo, "upstream"
		}
		d.steps = append(d.steps, d.noteImage(s.repo, s))
	}
	s.tag, s.at, s.how = "", d.pickPlace(shop, "a1", "a2", "b1", "c1"), pick(d.t, "tail", "scattered", "multi", "parts")
	return s
}

func (d drawer) drawTag() step {
	s := d.pickImage()
	s.tag, s.at = d.pickTag(), d.pickNode()
	return s
}

func (d drawer) drawPromotion() step {
	s := d.drawTag()
	s.to = "pos/pay"
	if s.repo == s.to {
		s.to = "pos/till"
	}
	return d.noteImage(s.to, s)
}

func (d drawer) drawRelease() step {
	s := d.drawTag()
	d.need(s.repo != mirroredRepo)
	s.tag, s.how = "", pick(d.t, "push", "tag", "tag-batch", "promote")
	if s.how == "promote" {
		s.to = "pos/released"
	}
	return s
}

// drawRollback follows damage. Since the damaged tag rarely has an earlier image, it adds a bad release that has one.
func (d drawer) drawRollback() step {
	last := d.last("lose-file", "delete", "rollback")
	d.need(last.at == "centre" || last.how == "layer")
	if *d.isPossible {
		for _, image := range []string{"index-good", "index-bad"} {
			d.steps = append(d.steps, step{action: "push", repo: "pos/till", tag: "stable", image: image, at: "a1"})
		}
		last.image = "index-bad"
		if last.action == "delete" {
			last.repo, last.tag, last.at = "pos/till", "", "a1"
		}
		d.steps = append(d.steps, last)
	}
	return step{}
}

func (d drawer) drawDelete() step {
	s := d.pickImage()
	s.at, s.how = d.pickPlace(shop, d.pickNode(), d.pickNode()), pick(d.t, "tag", "image", "platform", "layer", "layer")
	return s
}

func (d drawer) drawUndelete() step {
	d.need(d.last("delete", "undelete").how == "layer")
	return d.drawNode()
}

func (d drawer) drawRemoval() step {
	s := d.pickImage()
	s.how = pick(d.t, "tag", "tag", "image", "image", "untagged", "untagged", "all")
	return s
}

// drawSelection returns patterns that are likely to match an image.
func (d drawer) drawSelection() step {
	i := d.pickImage()
	if i.tag == "own-digest" {
		i.tag = "sha256-*"
	}
	return step{repo: pick(d.t, i.repo, i.repo, "pos/**", "**"), tag: pick(d.t, "", "", "", i.tag, i.tag, "v*"), platform: d.pickPlatform()}
}

func (d drawer) drawPin() step {
	s := d.drawSelection()
	if d.has(zones) {
		s.at = d.pickPlace(shop|ship, d.zone, d.zone)
	} else {
		s.at, s.how = d.pickPlace(shop|ship), pick(d.t, "", "", "together")
	}
	d.pins = append(d.pins, s)
	return s
}

func (d drawer) drawUnpin() (s step) {
	d.need(len(d.pins) > 0)
	if len(d.pins) > 0 {
		s, d.pins = d.pins[0], d.pins[1:]
	}
	return s
}

func (d drawer) drawSync() step {
	d.need(!d.isUpstreamOffline())
	return step{tag: pick(d.t, "", "", "stable", "v*"), platform: d.pickPlatform(), how: pick(d.t, "", "prune")}
}

func drawEdit(edits fieldEdits) func(drawer) step {
	return func(d drawer) step { return step{at: d.pickNode(), how: pick(d.t, slices.Sorted(maps.Keys(edits))...)} }
}

func (d drawer) drawSyncEdit() step {
	d.need(d.last("sync") != step{})
	return drawEdit(syncEdits)(d)
}

func (d drawer) drawReplay() step { return step{at: d.pickNode(), how: pick(d.t, "", "half")} }

func (d drawer) drawUpstream() step {
	d.need(d.last("take-over") == step{})
	if d.isUpstreamOffline() {
		return step{how: "online"}
	}
	return step{how: "offline"}
}

func (d drawer) drawTakeOver() step {
	d.need(d.last("take-over") == step{})
	return step{how: pick(d.t, "", "force", "force")}
}

func (d drawer) drawGoal() step {
	if d.last("survive").how == "zone" {
		d.need(drawBelow(d.t, 3) == 0)
		return step{how: "node"}
	}
	return step{how: "zone"}
}

func (d drawer) drawQuota() step {
	if last := d.last("quota"); last.repo != "" && last.how == "" {
		return step{repo: last.repo, how: "off"}
	}
	return step{repo: d.pickImage().repo}
}

func (d drawer) drawRestore() step {
	d.need(d.last("backup", "restore").action == "backup")
	return step{}
}

func (d drawer) drawCut() step {
	if d.has(mirroring) {
		return step{at: d.pickPlace(shop, "upstream")}
	}
	return step{at: "shop"}
}

func (d drawer) drawHeal() step {
	d.need(d.last("cut", "lose", "heal").at != "")
	return step{}
}

func (d drawer) drawLostFile() step {
	return step{image: d.pickImage().image, at: d.pickPlace(shop|ship, "centre", pick(d.t, "centre", d.zone, "a", "b")), how: pick(d.t, "", "corrupt")}
}

func (d drawer) drawLoss() step {
	return step{at: pick(d.t, "a", "a", "a", "b", pick(d.t, "a1", "a2"), pick(d.t, "b1", "c")), how: pick(d.t, "", "", "cut")}
}

func (d drawer) drawStatusCheck() step {
	return step{at: d.pickPlace(ship, d.pickNode(), d.pickNode())}
}

func (d drawer) drawPinCheck() step {
	d.need(script(d.pins).usesPlace(d.zone))
	return step{at: d.zone}
}

func (d drawer) drawWhere() step {
	s := d.pickImage()
	s.at, s.platform, s.how = pick(d.t, d.zone, "b"), d.pickPlatform(), pick(d.t, "", "fetch")
	return s
}

func (d drawer) drawSyncCheck() step {
	d.need(d.last("sync") != step{} && !d.isUpstreamOffline())
	return d.drawNode()
}

func (d drawer) drawShopCheck() step {
	d.need(script(d.pins).usesPlace("shop"))
	return step{at: "shop"}
}

func (d drawer) drawBundle() step {
	s := d.drawSelection()
	if script(d.pins).usesPlace("ship") {
		s = pick(d.t, s, step{})
	}
	s.at, s.how = "ship", pick(d.t, "", "incremental")
	return s
}
