//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/node"
)

const (
	firstPort = 15300 // below the ephemeral ports
	// settleTimeout bounds the waits without which a script cannot go on.
	settleTimeout = 90 * time.Second

	upstreamHost = string(registrytest.Plain)
	mirroredRepo = upstreamHost + "/" + upstreamRepo
	upstreamRepo = "lib/base"

	robotName = "ci"
)

// errStuck ends a script without a verdict. On a busy machine, a mesh may not settle in time.
var errStuck = errors.New("the world is stuck")

// world is a centre, its upstream and its sites, and what the test knows of them. One goroutine uses it.
type world struct {
	dir, host string
	http      *http.Client
	tally     tally
	program   string        // the command flotilla; only for "make promises"
	patience  time.Duration // for how long a failed pull is repeated

	centre   []*machine // a1 and a2 in zone a, b1 in zone b, and c1 in zone c
	shop     *machine   // the connected site; it runs only if the script uses it
	ship     *machine   // the site that gets bundles; likewise
	upstream *registrytest.Server
	receiver *receiver

	link         *link // of the shop
	upstreamLink *link
	peerLinks    map[*machine]*link // empty unless the script holds transfers between nodes
	hold         *hold              // nil while all bytes pass

	isPatient     bool // the running step must take effect, so it waits as long as that takes
	expectsDenial bool // the running step asks for a claim that is false

	isCut map[string]bool // the links of "shop" and "upstream"
	ahead time.Duration   // of the nodes' clocks

	model
	bucketState
}

func newWorld(dir string, patience time.Duration) (w *world, err error) {
	w = &world{dir: dir, patience: patience, tally: tally{}, isCut: map[string]bool{}, peerLinks: map[*machine]*link{}, model: newModel()}
	w.http = &http.Client{Transport: &http.Transport{}, Timeout: settleTimeout}
	w.link, w.host, err = openLink()
	if err != nil {
		return nil, err
	}
	w.upstreamLink, err = listenAsLink(w.host + ":0")
	if err != nil {
		w.link.close()
		return nil, err
	}
	if err := w.startUpstream(); err != nil {
		w.link.close()
		w.upstreamLink.close()
		return nil, err
	}
	w.receiver = startReceiver()
	w.bucketState = newBucketState()
	for i, name := range []string{"a1", "a2", "b1", "c1"} {
		m := w.newMachine(name, "centre", i)
		m.Zone = name[:1]
		if i > 0 {
			m.Join = []string{w.centre[0].gossipAddr()}
		}
		w.centre = append(w.centre, m)
	}
	w.centre[3].Weight = 0 // zone c holds only what pins, pulls and outages bring there
	w.shop, w.ship = w.newMachine("shop", "shop", 4), w.newMachine("ship", "ship", 5)
	return w, nil
}

func (w *world) newMachine(name, mesh string, number int) *machine {
	m := &machine{nodeSettings: nodeSettings{
		Name: name, Data: filepath.Join(w.dir, name), SecretFile: filepath.Join(w.dir, mesh+".secret"),
		Host: w.host, Port: firstPort + 10*(number+1), Weight: 1, Replicas: 2, ZoneRate: zoneRate,
	}}
	m.registry = registryClient{http: w.http, url: "http://" + m.publicAddr()}
	m.admin = client.New(client.Config{
		Server: m.registry.url, HTTPClient: w.http,
		Token: func() (string, error) { return node.OperatorToken(m.SecretFile, w.now()) },
	})
	return m
}

func (w *world) close() {
	for _, m := range w.allMachines() {
		m.stop(syscall.SIGKILL)
	}
	w.endHold(true)
	for _, l := range w.allLinks() {
		l.close()
	}
	w.receiver.Close()
	w.closeBucket()
	_ = w.upstream.Close()
}

// now returns the time of the nodes.
func (w *world) now() time.Time { return time.Now().Add(w.ahead) }

func (w *world) allMachines() []*machine { return append(slices.Clone(w.centre), w.shop, w.ship) }

// machinesAt returns the machines of a place: a node, a zone, a site or "centre".
func (w *world) machinesAt(place string) []*machine {
	if place == "centre" {
		return w.centre
	}
	return slices.DeleteFunc(w.allMachines(), func(m *machine) bool { return m.Name != place && (m.Zone != place || place == "") })
}

// upOutside returns the nodes of the centre that are up, and are not at the place.
func (w *world) upOutside(place string) []*machine {
	return slices.DeleteFunc(slices.Clone(w.centre), func(m *machine) bool { return !m.isUp() || slices.Contains(w.machinesAt(place), m) })
}

// nodeAt returns a node of the place that is up, or else one of the centre.
func (w *world) nodeAt(place string) *machine {
	candidates := slices.Concat(w.machinesAt(place), w.centre)
	return candidates[max(0, slices.IndexFunc(candidates, (*machine).isUp))]
}

// operator returns the admin client of a node of the centre.
func (w *world) operator() *client.Client { return w.nodeAt("centre").admin }

// setCut cuts or restores the link of "shop" or "upstream", and returns a function that undoes that.
func (w *world) setCut(place string, isCut bool) (undo func()) {
	wasCut := w.isCut[place]
	w.isCut[place] = isCut
	w.updateLinks()
	return func() {
		w.setCut(place, wasCut)
		w.hadOutage = w.hadOutage || place == "upstream"
	}
}

func (w *world) updateLinks() {
	w.upstream.Break(registrytest.Fault{Down: w.isCut["upstream"]})
	if w.isCut["shop"] {
		w.link.setTarget("")
	} else {
		w.link.setTarget(w.nodeAt("centre").publicAddr())
	}
}

// poll calls try until it returns nil or the time is over, and returns its last result.
func poll(ctx context.Context, timeout time.Duration, try func() error) error {
	deadline := time.Now().Add(timeout)
	for delay := 20 * time.Millisecond; ; delay = min(delay*3/2, 400*time.Millisecond) {
		if err := try(); err == nil || time.Now().After(deadline) || ctx.Err() != nil {
			return err
		}
		time.Sleep(delay)
	}
}

// require repeats each function in turn until it succeeds, and returns errStuck if one never does.
func require(ctx context.Context, tries ...func() error) error {
	for _, try := range tries {
		if err := poll(ctx, settleTimeout, try); err != nil {
			return fmt.Errorf("%w: %v", errStuck, err)
		}
	}
	return nil
}

func errorOf[T any](_ T, err error) error { return err }

// bringUp starts or thaws the machines, and waits until they are ready.
func (w *world) bringUp(ctx context.Context, machines ...*machine) error {
	var ready []func() error
	for _, m := range machines {
		m.setFrozen(false)
		if m.process == nil {
			if err := m.start(w.ahead); err != nil {
				return fmt.Errorf("%w: %v", errStuck, err)
			}
		}
		ready = append(ready, func() error { return errorOf(m.registry.send(ctx, http.MethodGet, "/readyz", blob{})) })
	}
	return require(ctx, ready...)
}

// settle waits until the centre has a leader, and its nodes know which of them are up.
func (w *world) settle(ctx context.Context) error {
	w.updateLinks()
	var checks []func() error
	for _, m := range w.upOutside("") {
		checks = append(checks, func() error { return w.checkSettled(ctx, m) })
	}
	return require(ctx, checks...)
}

// listMembers returns the nodes of the centre, without those that a failover between two sides has removed.
func (w *world) listMembers() []*machine {
	return slices.DeleteFunc(slices.Clone(w.centre), func(m *machine) bool { return w.sides.side == newSide && m.Zone == "a" })
}

func (w *world) checkSettled(ctx context.Context, m *machine) error {
	status, err := m.admin.Status(ctx)
	if err != nil {
		return err
	}
	members := w.listMembers()
	isWhole := len(w.upOutside("")) == len(members)
	if len(status.Members) != len(members) || status.Copies.Unknown != "" || (isWhole && status.VotesMoving) {
		return fmt.Errorf("%s: %s; %s; %s", m.Name, status.Health, status.Votes.Summary, status.Copies.Unknown)
	}
	w.isGoalZone = status.Cluster.Survive == admin.SurviveZone
	for i, member := range status.Members {
		if isUp := members[i].isUp(); isUp != (member.State == "up") || (isUp && member.Standing != "in") {
			return fmt.Errorf("%s sees %s as %s and %s", m.Name, member.Name, member.State, member.Standing)
		}
	}
	return nil
}

// healCentre brings back all nodes of the centre.
func (w *world) healCentre(ctx context.Context) error {
	if len(w.upOutside("")) == len(w.centre) {
		return nil
	}
	if err := w.bringUp(ctx, w.centre...); err != nil {
		return err
	}
	w.mayBeOut = false
	return w.settle(ctx)
}

func (w *world) foundCentre(ctx context.Context) error {
	if err := w.bringUp(ctx, w.centre[0]); err != nil {
		return err
	}
	if len(w.centre) == 1 {
		return w.settle(ctx)
	}
	return w.healCentre(ctx)
}

// start starts the centre, and the sites that the script uses.
func (w *world) start(ctx context.Context, steps script) error {
	if slices.ContainsFunc(steps, func(s step) bool { return s.action == "hold" && s.at != "shop" && s.at != "upstream" }) {
		if err := w.relayPeerPorts(); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(steps, step.needsHtpasswd) {
		if err := w.createHtpasswd(); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(steps, step.needsInitialDocument) {
		if err := w.writeInitialDocument(); err != nil {
			return err
		}
	}
	if steps.isCompared() || slices.ContainsFunc(steps, func(s step) bool { return s.action == "bucket" }) {
		for _, m := range w.centre {
			m.CacheSize = "1" // so that each copy goes as soon as it may
		}
	}
	err := w.foundCentre(ctx)
	if err == nil && len(w.centre) > 1 && !slices.ContainsFunc(steps, step.keepsDefaultGoal) {
		// Most scripts need pushes that are confirmed in one zone, until they state another goal.
		err = require(ctx, func() error { return w.setGoal(ctx, step{how: admin.SurviveNode}) })
	}
	if err == nil {
		err = require(ctx, func() error { return w.addRobot(ctx) }, func() error {
			document := fmt.Appendf(nil, `{anonymous: {pull: ["**"]}, upstreams: [{host: %s, url: %q, checkAfter: 1s}]}`,
				upstreamHost, w.upstreamLink.url())
			return errorOf(w.operator().ApplyDocument(ctx, document, client.ApplyOptions{}))
		})
	}
	if err == nil && steps.usesPlace("shop") {
		err = w.startShop(ctx)
	}
	if err == nil && steps.usesPlace("ship") {
		err = w.startShip(ctx)
	}
	return err
}

func (w *world) addRobot(ctx context.Context) error {
	made, err := w.operator().AddAccount(ctx, admin.NewAccount{Name: robotName, Kind: admin.RobotAccount, Admin: true})
	if isRefusal(err) { // an earlier attempt may have succeeded without its answer
		made, err = w.operator().RotateSecret(ctx, robotName, admin.NewSecret{})
	}
	for _, m := range w.centre {
		m.registry.account, m.registry.password = robotName, made.Secret
	}
	return err
}

// addSite adds the site at the centre, and writes its token to a file.
func (w *world) addSite(ctx context.Context, m *machine) (tokenFile string, err error) {
	tokenFile = m.Data + ".token"
	return tokenFile, require(ctx, func() error {
		exists := errorOf(w.operator().Site(ctx, m.Name)) == nil
		token, err := w.operator().AddSite(ctx, admin.NewSite{Name: m.Name, SiteEdit: admin.SiteEdit{Allow: []string{"**"}}, Replace: exists})
		return cmp.Or(err, os.WriteFile(tokenFile, []byte(token.Token), 0o600))
	})
}

func (w *world) startShop(ctx context.Context) (err error) {
	w.shop.EdgeOf = w.link.url()
	if w.shop.EdgeTokenFile, err = w.addSite(ctx, w.shop); err != nil {
		return err
	}
	if err := w.bringUp(ctx, w.shop); err != nil {
		return err
	}
	return require(ctx, func() error {
		status, err := w.shop.admin.EdgeStatus(ctx)
		if err == nil && status.LastContact.IsZero() {
			err = fmt.Errorf("the shop is %s: %s", status.State, status.Problem)
		}
		return err
	}, func() error { return w.shop.registry.checkRefusesStrangers(ctx) })
}

func (w *world) startShip(ctx context.Context) error {
	if err := cmp.Or(errorOf(w.addSite(ctx, w.ship)), w.bringUp(ctx, w.ship)); err != nil {
		return err
	}
	return require(ctx, func() error {
		key, err := w.operator().SigningKey(ctx, false)
		if err != nil {
			return err
		}
		return w.ship.admin.TrustKey(ctx, key.Key, []string{"**"})
	})
}
