// Command leap shifts the clocks of single processes against the machine's.
//
//	leap DURATION PID...            lets time pass: the timers that were to end in that time end now
//	leap -wall DURATION PID...      steps only the wall clock, as NTP does
//	leap -run DURATION COMMAND...   runs a program that has a wrong wall clock from its start
//
// deploy/test/lab/shops.sh uses it to let a day go by, and deploy/test/faults/small-machines.sh to boot in 1970.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "leap:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	mode := ""
	if len(args) > 0 && (args[0] == "-wall" || args[0] == "-run") {
		mode, args = args[0], args[1:]
	}
	if len(args) < 2 {
		return errors.New("needs a duration, and process IDs or a command")
	}
	ahead, err := time.ParseDuration(args[0])
	if err != nil {
		return err
	}
	shift := rig.Leap
	switch mode {
	case "-run":
		cmd := exec.Command(args[1], args[2:]...)
		cmd.Stdout = os.Stdout
		cmd.Stderr = os.Stderr
		return rig.RunWithWallClock(cmd, ahead)
	case "-wall":
		shift = rig.SetWallClock
	}
	for _, arg := range args[1:] {
		pid, err := strconv.Atoi(arg)
		if err == nil {
			err = shift(pid, ahead)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
