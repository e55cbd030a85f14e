package mirroragent

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
)

const unknownVerdictMessage = "it is unknown whether containerd pulls through the mesh"

// readVerdict returns the result of the last attempt as admin.MachineReport has it.
func (a *Agent) readVerdict() (verdict, cause string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.problem == errStarting:
		return admin.MachineUnknown, a.problem.Error()
	case a.problem != nil:
		return admin.MachineBypassesMesh, a.problem.Error()
	case a.doubt != "":
		return admin.MachineUnknown, a.doubt
	}
	return admin.MachineUsesMesh, ""
}

// listRuntimeImages returns the images that the runtime needs besides those of the pods: its pause image, if known.
func (a *Agent) listRuntimeImages() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.pauseImage == "" {
		return nil
	}
	return []string{a.pauseImage}
}

// judge decides whether pulls use the mesh, once the files of p are written. It returns an error if they do not,
// and a doubt if that is unknown. A probe overrules the diagnosis, which then only explains a failure.
func (a *Agent) judge(ctx context.Context, p plan, diagnosis runtimeconfig.Diagnosis, runtimeErr error) (doubt string, err error) {
	var failure *probeFailure
	obstacle := runtimeErr // to a probe
	switch {
	case p.denial != nil:
		return "", p.denial
	case obstacle != nil:
	case a.runtime.name != "containerd":
		return "", fmt.Errorf("the runtime is %.40q, and the agent configures only containerd: for CRI-O, use flotilla mirror config crio or openshift "+
			"(chart: machines.enabled=false)", a.runtime.name)
	default:
		failure, obstacle = a.probeIfDue(ctx, p, diagnosis.HostsDir)
	}
	switch {
	case failure != nil:
		return "", explainFailure(*failure, diagnosis)
	case obstacle == nil:
		return "", nil
	case diagnosis.IsFatal:
		return "", errors.New(diagnosis.Problem)
	case diagnosis.Problem != "":
		return obstacle.Error() + "; " + diagnosis.Problem + "\nthen restart containerd", nil
	}
	return obstacle.Error(), nil
}

// explainFailure returns the likely cause of a failed probe with its remedy, followed by containerd's error.
func explainFailure(f probeFailure, diagnosis runtimeconfig.Diagnosis) error {
	if f.registry != probeHost {
		return fmt.Errorf("pulls from %s do not reach the mesh: check the other settings for it in %s, and in any other directory of config_path\ncontainerd: %s",
			f.registry, diagnosis.HostsDir, f.reason)
	}
	advice := cmp.Or(diagnosis.Problem, fmt.Sprintf("make sure that config_path is %s, and that containerd's NO_PROXY covers the mesh", diagnosis.HostsDir))
	return fmt.Errorf("containerd's pulls do not reach the mesh: %s\nthen restart containerd\ncontainerd: %s", advice, f.reason)
}

// updateDoubt records the verdict of an attempt without a problem, and logs it if it has changed.
func (a *Agent) updateDoubt(doubt string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.problem == nil && a.doubt == doubt:
	case doubt == "":
		a.cfg.Log.Info("containerd pulls through the mesh")
	default:
		a.cfg.Log.Warn(unknownVerdictMessage, "cause", doubt)
	}
	a.doubt = doubt
}
