package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

func scaleCommand() *cobra.Command {
	s := &scaleDown{downSince: map[string]time.Time{}}
	var asJSON bool
	c := &cobra.Command{
		Use:   "scale STATEFULSET",
		Short: "Drain the nodes that a smaller StatefulSet no longer has",
		Long: `Drain the nodes that a smaller StatefulSet no longer has, before it stops them.
These are the members of --zone that are called STATEFULSET-N or STATEFULSET-N.SUFFIX,
with an N of --nodes or more. They are drained one at a time, the highest first. One
that is down is removed, but only if every blob has a live copy on another node.

The command changes nothing in Kubernetes, and can be repeated. The Helm chart runs it
before each upgrade.`,
		Args: oneArgument("StatefulSet"),
		RunE: func(c *cobra.Command, args []string) error {
			if s.nodes < 1 {
				return usageError{errors.New("--nodes is required: how many nodes stay, at least 1")}
			}
			if s.timeout <= 0 {
				return usageError{fmt.Errorf("--timeout %s: must be more than 0", s.timeout)}
			}
			s.memberName = regexp.MustCompile(`^` + regexp.QuoteMeta(args[0]) + `-(0|[1-9][0-9]{0,8})(\..+)?$`)
			s.out, s.left = messageWriter(c, asJSON), []string{}
			if err := s.run(c.Context()); err != nil {
				return err
			}
			return printResult(c, asJSON, scaleResult{s.left}, printNothing)
		},
	}
	s.remote.addFlags(c)
	addJSONFlag(c, &asJSON)
	c.Flags().IntVar(&s.nodes, "nodes", 0, "number of nodes that stay")
	c.Flags().StringVar(&s.zone, "zone", "", "zone of the StatefulSet's nodes (default: that of the server)")
	c.Flags().DurationVar(&s.timeout, "timeout", 2*time.Minute, "give up after this long without progress; a running drain counts as progress")
	c.Flags().BoolVar(&s.isHeadless, "headless", false, "--server names a headless Service: try each of its addresses, and if there are at most --nodes, succeed even though the mesh is down")
	return c
}

// scaleResult is the JSON output of scale.
type scaleResult struct {
	Left []string `json:"left"` // names of the members that have left the mesh
}

// scaleRequestTimeout limits one request, so that a node that hangs does not hide the others.
const scaleRequestTimeout = 20 * time.Second

// scaleDown is the state of the scale command. Each step starts from the mesh's status, so the command
// continues where an interrupted one stopped.
type scaleDown struct {
	remote     remote
	memberName *regexp.Regexp // matches the StatefulSet's members, and captures the ordinal
	nodes      int
	zone       string
	timeout    time.Duration
	isHeadless bool
	out        io.Writer

	server      *client.Client       // the node that gave the last status; nil if none did
	surplus     []admin.MemberStatus // according to the last status, the highest ordinal first
	downSince   map[string]time.Time // by member ID
	hasNoExcess bool                 // the headless Service has no more addresses than nodes stay
	left        []string
}

// refusalError is a reason for which the command fails, even if no surplus node is running.
type refusalError struct{ error }

func (r refusalError) Unwrap() error { return r.error }

// run takes steps until no surplus member remains, or none has succeeded for s.timeout.
func (s *scaleDown) run(ctx context.Context) error {
	for lastProgress := time.Now(); ; {
		status, err := s.fetchStatus(ctx)
		if err == nil {
			if s.updateSurplus(status); len(s.surplus) == 0 {
				fmt.Fprintf(s.out, "no member is beyond the first %d\n", s.nodes)
				return nil
			}
			err = s.step(ctx, status)
		}
		isOverdue := time.Since(lastProgress) >= s.timeout
		switch code := client.StatusCode(err); {
		case ctx.Err() != nil:
			return errors.New("interrupted; a drain that has begun continues")
		case err == nil:
			lastProgress = time.Now()
		case s.hasNoExcess && !errors.As(err, new(refusalError)) && (isOverdue || s.surplus == nil):
			// No running node is about to be stopped, and the upgrade may be what repairs the mesh.
			fmt.Fprintf(s.out, "no running node needs a drain, and the members were left as they are: %v\n", err)
			return nil
		case isOverdue, !s.isHeadless && s.surplus == nil, code == http.StatusUnauthorized, code == http.StatusForbidden:
			return err
		}
		select {
		case <-ctx.Done():
		case <-time.After(min(time.Second, s.timeout/20)):
		}
	}
}

// step takes the next surplus member out of the mesh, or waits for its drain. It returns the reason if
// there is no progress. Members that are down come first, because a drain may wait for them.
func (s *scaleDown) step(ctx context.Context, status admin.Status) error {
	ctx, cancel := context.WithTimeout(ctx, scaleRequestTimeout)
	defer cancel()
	if status.Leader == "" {
		return errors.New("the mesh has no leader; if the nodes that were stopped held its votes, start them again")
	}
	if i := slices.IndexFunc(s.surplus, func(m admin.MemberStatus) bool { return m.State == "down" }); i >= 0 {
		return s.removeDownMember(ctx, s.surplus[i])
	}
	if slices.ContainsFunc(s.surplus, func(m admin.MemberStatus) bool { return m.Standing == "draining" }) {
		return nil
	}
	next := s.surplus[0]
	if err := s.server.Drain(ctx, next.ID); err != nil {
		return refusalError{fmt.Errorf("drain %s: %w", next.Name, err)}
	}
	fmt.Fprintf(s.out, "%s: draining\n", next.Name)
	return nil
}

// removeDownMember removes m if that loses no blob. It first gives m a quarter of the timeout, in which
// a node that is only restarting returns.
func (s *scaleDown) removeDownMember(ctx context.Context, m admin.MemberStatus) error {
	switch {
	case m.SoleCopies == nil:
		return fmt.Errorf("%s is down, and it is unknown whether all its blobs have a live copy; start it again, or if it is lost, run flotilla remove %[1]s", m.Name)
	case *m.SoleCopies > 0:
		return refusalError{fmt.Errorf("%s is down, and may hold the only copy of %s; start it again (scale up), or if it is lost, run flotilla remove %[1]s",
			m.Name, pluralize(*m.SoleCopies, "blob"))}
	case time.Since(s.downSince[m.ID]) < s.timeout/4:
		return fmt.Errorf("%s is down", m.Name)
	}
	if err := s.server.RemoveMember(ctx, m.ID); err != nil {
		return fmt.Errorf("remove %s: %w", m.Name, err)
	}
	fmt.Fprintf(s.out, "%s: removed, because it is down and every blob has a live copy\n", m.Name)
	return nil
}

// updateSurplus selects the surplus members from status, and reports those that have left since the
// last call.
func (s *scaleDown) updateSurplus(status admin.Status) {
	if s.zone == "" {
		s.zone = status.Node.Zone
	}
	surplus := []admin.MemberStatus{}
	for _, m := range status.Members {
		if m.Zone != s.zone || s.ordinalOf(m) < s.nodes {
			continue
		}
		surplus = append(surplus, m)
		if m.State != "down" {
			delete(s.downSince, m.ID)
		} else if s.downSince[m.ID].IsZero() {
			s.downSince[m.ID] = time.Now()
		}
	}
	slices.SortFunc(surplus, func(a, b admin.MemberStatus) int { return s.ordinalOf(b) - s.ordinalOf(a) })
	for _, old := range s.surplus {
		if !slices.ContainsFunc(surplus, func(m admin.MemberStatus) bool { return m.ID == old.ID }) {
			s.left = append(s.left, old.Name)
			fmt.Fprintf(s.out, "%s has left the mesh\n", old.Name)
		}
	}
	s.surplus = surplus
}

// ordinalOf returns m's number in the StatefulSet, or -1 if its name is not of that set.
func (s *scaleDown) ordinalOf(m admin.MemberStatus) int {
	match := s.memberName.FindStringSubmatch(m.Name)
	if match == nil {
		return -1
	}
	n, _ := strconv.Atoi(match[1]) // at most nine digits
	return n
}

// fetchStatus returns the status of a member, and makes that member s.server. It prefers one that has a
// leader, because the others may not know all members.
func (s *scaleDown) fetchStatus(ctx context.Context) (best admin.Status, err error) {
	servers, err := s.listServers(ctx)
	s.server = nil
	for _, r := range servers {
		status, failure := fetchMemberStatus(ctx, &r)
		if failure != nil {
			err = failure
			continue
		}
		if best, s.server = status, r.client(); status.Leader != "" {
			break
		}
	}
	if s.server == nil {
		return best, err
	}
	return best, nil
}

// fetchMemberStatus returns the status of r's server, which must be a member. It switches r to HTTPS if
// the port requires that, because the upgrade that runs this command may be the one that changes it.
func fetchMemberStatus(ctx context.Context, r *remote) (admin.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, scaleRequestTimeout)
	defer cancel()
	if u, err := url.Parse(withScheme(r.server)); err == nil && u.Scheme == "http" && !r.needsTLSProbe && requiresTLS(ctx, u.String()) {
		u.Scheme = "https"
		r.server = u.String()
	}
	status, err := r.client().Status(ctx)
	if err == nil && !slices.ContainsFunc(status.Members, func(m admin.MemberStatus) bool { return m.ID == status.Node.ID }) {
		err = fmt.Errorf("%s is not a member of a mesh yet", status.Node.Name)
	}
	return status, err
}

// listServers returns --server, or with --headless one server for each of its addresses. It returns at
// least one server, or an error.
func (s *scaleDown) listServers(ctx context.Context) (servers []remote, _ error) {
	u, err := url.Parse(withScheme(s.remote.server))
	if err != nil || !s.isHeadless {
		return []remote{s.remote}, nil
	}
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", u.Hostname())
	if err != nil {
		var dns *net.DNSError
		s.hasNoExcess = errors.As(err, &dns) && dns.IsNotFound && s.surplus == nil // as before the first install
		return nil, err
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	ipv4, port := 0, u.Port()
	if port == "" {
		port = u.Scheme
	}
	number, err := net.DefaultResolver.LookupPort(ctx, "tcp", port)
	if err != nil {
		return nil, err
	}
	for _, addr := range addrs {
		if addr = addr.Unmap(); addr.Is4() {
			ipv4++
		}
		r := s.remote
		u.Host = netip.AddrPortFrom(addr, uint16(number)).String()
		r.server = u.String()
		servers = append(servers, r)
	}
	s.hasNoExcess = max(ipv4, len(addrs)-ipv4) <= s.nodes // a dual-stack pod has an address of each kind
	return servers, nil
}
