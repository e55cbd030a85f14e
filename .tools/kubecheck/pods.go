package main

import (
	"errors"
	"fmt"
	"slices"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
)

// podOf returns the pod that an object runs, or nil.
func podOf(o object) *core.PodTemplateSpec {
	switch o := o.(type) {
	case *apps.StatefulSet:
		return &o.Spec.Template
	case *apps.Deployment:
		return &o.Spec.Template
	case *apps.DaemonSet:
		return &o.Spec.Template
	case *batch.Job:
		return &o.Spec.Template
	case *batch.CronJob:
		return &o.Spec.JobTemplate.Spec.Template
	case *core.Pod:
		return &core.PodTemplateSpec{ObjectMeta: o.ObjectMeta, Spec: o.Spec}
	}
	return nil
}

// checkPod checks the pod that an object runs. The DaemonSet writes the machine's files, so it cannot
// be restricted.
func checkPod(o object) (errs []error) {
	pod := podOf(o)
	if pod == nil {
		return nil
	}
	var volumes []string
	for _, v := range pod.Spec.Volumes {
		volumes = append(volumes, v.Name)
	}
	if s, ok := o.(*apps.StatefulSet); ok {
		for _, claim := range s.Spec.VolumeClaimTemplates {
			volumes = append(volumes, claim.Name)
		}
	}
	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		for i, variable := range c.Env {
			if slices.ContainsFunc(c.Env[:i], func(v core.EnvVar) bool { return v.Name == variable.Name }) {
				errs = append(errs, fmt.Errorf("the variable %s occurs twice", variable.Name))
			}
		}
		for _, mount := range c.VolumeMounts {
			if !slices.Contains(volumes, mount.Name) {
				errs = append(errs, fmt.Errorf("there is no volume %s", mount.Name))
			}
		}
	}
	if _, ok := o.(*apps.DaemonSet); !ok && !isRestricted(pod.Spec) {
		errs = append(errs, errors.New(`the pod violates the Pod Security Standard "restricted"`))
	}
	return errs
}

// isRestricted checks the rules of the standard that a pod of the chart could break. The host's
// network is exempt, because only the value hostNetwork asks for it.
func isRestricted(pod core.PodSpec) bool {
	s := pod.SecurityContext
	if s == nil || s.RunAsNonRoot == nil || !*s.RunAsNonRoot || (s.RunAsUser != nil && *s.RunAsUser == 0) ||
		s.SeccompProfile == nil || s.SeccompProfile.Type != core.SeccompProfileTypeRuntimeDefault ||
		slices.ContainsFunc(pod.Volumes, func(v core.Volume) bool { return v.HostPath != nil }) {
		return false
	}
	return !slices.ContainsFunc(slices.Concat(pod.InitContainers, pod.Containers), func(c core.Container) bool {
		s := c.SecurityContext
		return s == nil || s.AllowPrivilegeEscalation == nil || *s.AllowPrivilegeEscalation ||
			s.Capabilities == nil || !slices.Contains(s.Capabilities.Drop, "ALL") || len(s.Capabilities.Add) > 0
	})
}
