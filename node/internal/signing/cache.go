package signing

import (
	"sync"

	"github.com/opencontainers/go-digest"
)

const maxCachedFiles = 1000

// claimCache remembers the claims in large files, so that each view of an image does not verify its SBOM again. It
// is valid for all signers of one policy, and safe for concurrent use. A nil cache remembers nothing.
type claimCache struct {
	mu     sync.Mutex
	claims map[claimKey][]claim
}

type claimKey struct {
	image, file digest.Digest
	isBundle    bool
}

// isWorthCaching excludes simple signing, whose signature is not a part of the file.
func isWorthCaching(f signedFile) bool {
	return f.size > smallFileSize && f.mediaType != simpleSigningType
}

func (c *claimCache) get(image digest.Digest, f signedFile) (claims []claim, isCached bool) {
	if c == nil || !isWorthCaching(f) {
		return nil, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	claims, isCached = c.claims[claimKey{image, f.digest, f.mediaType != envelopeType}]
	return claims, isCached
}

func (c *claimCache) put(image digest.Digest, f signedFile, claims []claim) {
	if c == nil || !isWorthCaching(f) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.claims == nil || len(c.claims) == maxCachedFiles {
		c.claims = map[claimKey][]claim{}
	}
	c.claims[claimKey{image, f.digest, f.mediaType != envelopeType}] = claims
}
