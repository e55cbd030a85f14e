//go:build linux && amd64

package promises

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"pgregory.net/rapid"
)

// scriptLength is the number of steps before finalActions.
const scriptLength = 25

// finalActions end every script, as far as its topics and its steps allow them.
const finalActions = "heal resume check-blocks check-pins check-edge-list bundle lose " +
	"check-broken check-status check-sync check-where undelete restore " +
	"check-names check-withdrawn check-where-site check-status"

// topic is a set of parts of the product. Each script keeps to a few topics, actions and kinds of images, since a
// script with all of them would rarely use the same image twice ("swarm testing").
type topic int

const (
	survival topic = 1 << iota
	zones
	shop
	ship
	mirroring
	// rollouts marks the actions that only the seeds from firstRolloutSeed on draw, and draw often. The scripts of
	// the lower seeds, which find the planted faults, stay the same when such an action is added.
	rollouts
)

const (
	firstRolloutSeed = 1_000_001
	rolloutBoost     = 3 // multiplies the weight of the actions for rollouts
)

// plan is the state of rapid's state machine. It assumes that every step succeeds, so a seed always gives the same script.
type plan struct {
	topics  topic
	enabled []string // actions
	kinds   []string // of images
	zone    string   // the zone that gets the pins

	steps  script
	images []step // the repository, tag and image of each push
	pins   []step
}

// drawer draws the arguments of one step.
type drawer struct {
	*plan
	t          *rapid.T
	isPossible *bool
}

// need discards the step unless the condition holds.
func (d drawer) need(condition bool) { *d.isPossible = *d.isPossible && condition }

// drawBelow draws evenly. rapid's integers prefer small values.
func drawBelow(t *rapid.T, n int) (value int) {
	for range 12 {
		value *= 2
		if rapid.Bool().Draw(t, "bit") {
			value++
		}
	}
	return value % n
}

func pick[T any](t *rapid.T, choices ...T) T { return choices[drawBelow(t, len(choices))] }

func (p *plan) has(t topic) bool { return p.topics&t != 0 }

// allows reports whether the script's topics admit the action.
func (p *plan) allows(a action) bool {
	others := a.topics &^ rollouts
	return a.draw != nil && (others == 0 || p.has(others)) && (a.topics == others || p.has(rollouts))
}

// last returns the latest step of one of the actions, or the zero step.
func (p *plan) last(actions ...string) step {
	for _, s := range slices.Backward(p.steps) {
		if slices.Contains(actions, s.action) {
			return s
		}
	}
	return step{}
}

// addStep appends a step of the action, if the script may have one now.
func (p *plan) addStep(t *rapid.T, name string) bool {
	a, isPossible := actions[name], true
	if !p.allows(a) {
		return false
	}
	s := a.draw(drawer{p, t, &isPossible})
	s.action = name
	if !isPossible || (len(p.steps) > 0 && s == p.steps[len(p.steps)-1]) {
		return false
	}
	p.steps = append(p.steps, s)
	return true
}

// addChain appends a step of the action, and often some of those that depend on it.
func (p *plan) addChain(t *rapid.T, name string) {
	for len(p.steps) < scriptLength && p.addStep(t, name) {
		next := slices.DeleteFunc(strings.Fields(actions[name].next), func(n string) bool { return !slices.Contains(p.enabled, n) })
		if len(next) == 0 || drawBelow(t, 4) == 0 {
			return
		}
		name = pick(t, next...)
	}
}

func drawPlan(t *rapid.T, isRollout bool) *plan {
	p := &plan{zone: pick(t, "c", "c", "b", "a")}
	p.topics = pick(t, survival, survival, zones, zones, shop, shop, ship, shop|ship, survival|zones|shop|ship) | pick(t, 0, mirroring)
	if isRollout {
		p.topics = p.topics&mirroring | rollouts | pick(t, shop, shop|ship, shop|ship, ship)
	}
	p.kinds = []string{"index", pick(t, "index", "plain"), pick(t, "index", "plain", "foreign")}
	for _, name := range slices.Sorted(maps.Keys(actions)) {
		if a := actions[name]; p.allows(a) && (a.weight > 1 || pick(t, true, false)) {
			p.enabled = append(p.enabled, name)
		}
	}
	return p
}

func drawScript(t *rapid.T, isRollout bool) script {
	p := drawPlan(t, isRollout)
	transitions := map[string]func(*rapid.T){}
	for _, name := range p.enabled {
		weight := actions[name].weight
		if actions[name].topics&rollouts != 0 {
			weight *= rolloutBoost
		}
		for range weight { // Repeat prefers the first keys, so each script gets another order
			transitions[fmt.Sprintf("%03d %s", drawBelow(t, 1000), name)] = func(t *rapid.T) { p.addChain(t, name) }
		}
	}
	for _, name := range []string{"push", "publish", "pull", "pin"} {
		p.addChain(t, name)
	}
	for len(p.steps) < scriptLength {
		t.Repeat(transitions)
	}
	for name := range strings.FieldsSeq(finalActions) {
		p.addStep(t, name)
	}
	return p.steps
}

func generateScript(seed int) script {
	if seed >= firstFailoverSeed {
		return generateFailoverScript(seed)
	}
	if seed >= firstBucketSeed {
		return generateBucketScript(seed)
	}
	steps := rapid.Custom(func(t *rapid.T) script { return drawScript(t, seed >= firstRolloutSeed) }).Example(seed)
	return withFullCaches(seed, steps)
}

// listSeeds returns count seeds from first on, with a seed for rollouts and one for the bucket after every third.
// One for a failover follows every twelfth.
func listSeeds(first, count int) (seeds []int) {
	for i := range count {
		seeds = append(seeds, first+i)
		if i%3 == 2 && first < firstRolloutSeed {
			seeds = append(seeds, firstRolloutSeed+(first+i-2)/3, firstBucketSeed+(first+i-2)/3)
		}
		if i%12 == 2 && first < firstRolloutSeed {
			seeds = append(seeds, firstFailoverSeed+(first+i-2)/12)
		}
	}
	return seeds
}
