package edge

import (
	"context"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// A tag can name an image whose blobs the site lacks: a client has pulled its manifest before the tag was pinned, or
// a blob was lost. A report must not call such an image served.

// findHollowImage returns the image that the entry's tag names here if the mesh lacks a part of it, and otherwise "".
func (p *pass) findHollowImage(ctx context.Context, e *entry) digest.Digest {
	a := p.applier
	served := a.readServed(e.Image)
	if served.Digest == "" || a.checkBlocks(ctx, served) != nil { // the centre must hear of each blocked image under a tag
		return ""
	}
	if t := p.ledger.Tags[e.Name().String()]; t != nil && t.Current.Digest == served.Digest && t.Current.Copied != "" {
		served.Platforms = t.Current.listPlatforms()
	}

	if a.isStored(ctx, served) || ctx.Err() != nil {
		return ""
	}
	return served.Digest
}

// noteIfHollow sets entry.hollow.
func (p *pass) noteIfHollow(ctx context.Context, e *entry) {
	hollow := p.findHollowImage(ctx, e)

	p.mu.Lock()
	defer p.mu.Unlock()
	e.hollow = hollow
}

// readStoredImage returns sitelist.IncompleteImage.Served for a tag. "" also stands for unknown.
func (a *Applier) readStoredImage(tag IncompleteTag) digest.Digest {
	d, _ := a.readTag(sitelist.Name{Repo: tag.Repo, Tag: tag.Tag})
	if d == tag.hollow {
		return ""
	}
	return d
}

// listPlatforms returns the platforms for which v was complete, or nil for all; see describeParts.
func (v version) listPlatforms() []string {
	if _, platforms, _ := strings.Cut(v.Copied, "/"); platforms != "" {
		return strings.Split(platforms, ",")
	}
	return nil
}
