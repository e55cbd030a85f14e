// Command edgescale simulates the sites and the clients of edge-scale.sh:
//
//	edgescale CA-FILE PASSWORD SITES ADDRESS...
//
// The addresses are the nodes of a centre, and the password is that of its account root. The program
// reads commands from standard input, and answers each with one line:
//
//	fill          pushes the images of the list; answers with their number
//	enrol TOKEN   starts all sites; answers with the seconds until all have reported their list
//	change        moves a tag; answers with the seconds until 99 % and all of the sites have the new list
//	blocked N     waits for the Nth block, and answers like change
//	logbooks FILE sends that logbook for each site; answers with the seconds
//	crash         reports that the pods of all sites are unready; answers with the seconds
//	recover       reports that they are ready again, and answers like crash
//	pull ADDRESS  starts a client that keeps pulling an image there; answers after its first pull
//	settle        waits until no site is disconnected, and stops the clients; answers with the seconds,
//	              the number of pulls, and that of failed ones
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	listedImages = 20
	// maxConnecting limits the sites that connect at one time. Unlike real ones, they share a CPU with each
	// other and with the centre, so thousands of TLS handshakes at once would all time out.
	maxConnecting = 300
	// stepTimeout ends a step that hangs. The script has the targets.
	stepTimeout = 10 * time.Minute
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

// simulation owns the goroutines of all sites and clients.
type simulation struct {
	tlsConfig *tls.Config
	password  string
	addresses []string
	sites     []*site
	pulls     pullLoad
	running   sync.WaitGroup // the sites
}

func run(args []string) error {
	if len(args) < 4 {
		return errors.New("usage: edgescale CA-FILE PASSWORD SITES ADDRESS...; commands come from standard input")
	}
	ca, err := os.ReadFile(args[0])
	if err != nil {
		return err
	}
	count, err := strconv.Atoi(args[2])
	if err != nil || count < 1 {
		return fmt.Errorf("%q is not a number of sites", args[2])
	}
	s := &simulation{tlsConfig: &tls.Config{RootCAs: x509.NewCertPool()}, password: args[1], addresses: args[3:]}
	s.tlsConfig.RootCAs.AppendCertsFromPEM(ca)
	for i := range count {
		s.sites = append(s.sites, newSite(fmt.Sprintf("shop-%d", i), s.tlsConfig, s.addresses))
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer s.running.Wait()
	defer s.pulls.stop()
	defer cancel()
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		command, argument, _ := strings.Cut(lines.Text(), " ")
		answer, err := s.execute(ctx, command, argument)
		if err != nil {
			return fmt.Errorf("%s: %w", command, err)
		}
		fmt.Println(answer)
	}
	return lines.Err()
}

func (s *simulation) execute(ctx context.Context, command, argument string) (answer string, err error) {
	start := time.Now()
	switch command {
	case "fill":
		client := s.newClient(s.addresses[0])
		for i := 0; i < listedImages && err == nil; i++ {
			_, err = client.pushImage(ctx, fmt.Sprintf("pos/app-%d", i))
		}
		return strconv.Itoa(listedImages), err
	case "enrol":
		connecting := make(chan struct{}, maxConnecting)
		for _, one := range s.sites {
			s.running.Go(func() { one.followCentre(ctx, argument, connecting) })
		}
		err = s.awaitSites(len(s.sites), siteState.isSettled)
		return secondsSince(start), err
	case "change":
		return s.measureChange(ctx)
	case "blocked":
		blocks, err := strconv.Atoi(argument)
		if err != nil {
			return "", err
		}
		return s.measureSpread(start, func(state siteState) bool { return state.blocks >= blocks })
	case "logbooks":
		err = s.uploadLogbooks(ctx, argument)
		return secondsSince(start), err
	case "crash", "recover":
		var reports errgroup.Group
		reports.SetLimit(maxConnecting)
		for _, one := range s.sites {
			reports.Go(func() error { return one.reportPods(ctx, command == "crash") })
		}
		err = reports.Wait()
		return secondsSince(start), err
	case "pull":
		return "pulling", s.pulls.start(ctx, s.newClient(argument))
	case "settle":
		err = s.awaitSites(len(s.sites), siteState.isSettled)
		seconds := secondsSince(start)
		s.pulls.stop()
		return fmt.Sprint(seconds, " ", s.pulls.total.Load(), s.pulls.failed.Load()), err
	}
	return "", errors.New("no such command")
}

// measureChange counts from the start of the push, and returns when all sites have reported the change.
func (s *simulation) measureChange(ctx context.Context) (string, error) {
	start := time.Now()
	pushed, err := s.newClient(s.addresses[0]).pushImage(ctx, changingRepo)
	if err != nil {
		return "", err
	}
	return s.measureSpread(start, func(state siteState) bool { return state.changingDigest == pushed })
}

// measureSpread returns the seconds from start until 99 % and all of the sites have a change, once all have reported.
func (s *simulation) measureSpread(start time.Time, hasChange func(siteState) bool) (string, error) {
	var seconds []string
	for _, count := range []int{len(s.sites) - len(s.sites)/100, len(s.sites)} {
		if err := s.awaitSites(count, hasChange); err != nil {
			return "", err
		}
		seconds = append(seconds, secondsSince(start))
	}
	return strings.Join(seconds, " "), s.awaitSites(len(s.sites), siteState.isSettled)
}

// awaitSites waits until at least count sites meet a condition.
func (s *simulation) awaitSites(count int, condition func(siteState) bool) error {
	for deadline := time.Now().Add(stepTimeout); ; time.Sleep(50 * time.Millisecond) {
		met := 0
		var lastErr error
		for _, one := range s.sites {
			if state := one.state.Load(); condition(*state) {
				met++
			} else if state.err != nil {
				lastErr = state.err
			}
		}
		if met >= count {
			return nil
		}
		if time.Now().After(deadline) {
			return errors.Join(fmt.Errorf("only %d of %d sites are ready after %s", met, count, stepTimeout), lastErr)
		}
	}
}

func secondsSince(start time.Time) string { return fmt.Sprintf("%.1f", time.Since(start).Seconds()) }
