//go:build linux && amd64

package promises

import (
	"math/rand/v2"
	"slices"
)

const firstFailoverSeed = 3_000_001

func isBucketSeed(seed int) bool { return seed >= firstBucketSeed && seed < firstFailoverSeed }

// generateFailoverScript lets zone a go on alone, fails over to zone b, and brings zone a back. With an even seed, only the mesh
// itself writes in zone a, so that nothing is lost.
func generateFailoverScript(seed int) script {
	p := &bucketPlan{random: rand.New(rand.NewPCG(uint64(seed), 0))}
	hasBucket := p.random.IntN(2) == 0

	text := "main-zone at=a; push repo=pos/base tag=v1 image=index-0; prepare-sides at=shop;"
	if hasBucket {
		text += "bucket; save;"
	}

	// A saver's clock does not leap, so retention comes last.
	text += "isolate;" + p.drawSide(oldSide, seed%2 == 1, hasBucket)
	hasLeapt := p.random.IntN(2) == 0
	if hasLeapt {
		text += "expire;"
	}

	text += "switch-sides;" + p.drawSide(newSide, true, hasBucket && !hasLeapt)
	return p.drawSteps(text + p.pick("", "expire;") + "contact; reunite")
}

// drawSide returns about half of the things that may happen on a side, in any order.
func (p *bucketPlan) drawSide(side string, hasClients, hasSaver bool) (text string) {
	mirrored := " repo=" + mirroredRepo + " tag=" + side + " image=index-" + side
	moves := []string{"publish" + mirrored + " at=upstream; pull" + mirrored + ";", "contact;"}
	if hasSaver {
		moves = append(moves, "save;")
	}
	for _, how := range sideChanges {
		if hasClients {
			moves = append(moves, "change how="+how+";")
		}
	}

	p.random.Shuffle(len(moves), func(i, j int) { moves[i], moves[j] = moves[j], moves[i] })
	for _, move := range slices.DeleteFunc(moves, func(string) bool { return p.random.IntN(5) < 2 }) {
		text += move
	}
	return text
}
