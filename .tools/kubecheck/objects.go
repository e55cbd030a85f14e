package main

import (
	"fmt"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	policy "k8s.io/api/policy/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// maxCronJobName leaves room for the suffix of its jobs' names.
const maxCronJobName = 52

// checkObjects checks the names and labels of the objects and of their pods.
func checkObjects(objects []object) (errs []error) {
	isSeen := map[string]bool{}
	for _, o := range objects {
		problems := validation.IsDNS1123Subdomain(o.GetName())
		switch o.(type) {
		case *core.Service, *batch.Job, *apps.StatefulSet, *core.Pod:
			problems = validation.IsDNS1123Label(o.GetName())
		case *batch.CronJob:
			if len(o.GetName()) > maxCronJobName {
				problems = append(problems, validation.MaxLenError(maxCronJobName))
			}
		}
		if isSeen[describe(o)] {
			problems = append(problems, "occurs twice")
		}
		isSeen[describe(o)] = true
		invalid := metavalidation.ValidateLabels(o.GetLabels(), field.NewPath("labels"))
		if pod := podOf(o); pod != nil {
			invalid = append(invalid, metavalidation.ValidateLabels(pod.Labels, field.NewPath("pod", "labels"))...)
		}
		for _, err := range invalid {
			problems = append(problems, err.Error())
		}
		for _, problem := range problems {
			errs = append(errs, fmt.Errorf("%s: %s", describe(o), problem))
		}
	}
	return errs
}

// checkSelectors requires that a selector selects the pods of exactly one object. A Service that also
// selected a job's pod would send it requests, and a disruption budget would count it.
func checkSelectors(objects []object) (errs []error) {
	for _, o := range objects {
		var selector *meta.LabelSelector
		switch o := o.(type) {
		case *apps.StatefulSet:
			selector = o.Spec.Selector
		case *apps.Deployment:
			selector = o.Spec.Selector
		case *apps.DaemonSet:
			selector = o.Spec.Selector
		case *policy.PodDisruptionBudget:
			selector = o.Spec.Selector
		case *core.Service:
			selector = &meta.LabelSelector{MatchLabels: o.Spec.Selector}
		default:
			continue
		}
		s, err := meta.LabelSelectorAsSelector(selector)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		var selected []string
		for _, other := range objects {
			if pod := podOf(other); pod != nil && !s.Empty() && s.Matches(labels.Set(pod.Labels)) {
				selected = append(selected, describe(other))
			}
		}
		if len(selected) != 1 {
			errs = append(errs, fmt.Errorf("%s selects the pods of %v", describe(o), selected))
		}
	}
	return errs
}
