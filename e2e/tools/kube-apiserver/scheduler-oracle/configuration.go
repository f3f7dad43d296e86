package main

import (
	"context"
	"fmt"
	"slices"

	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	"k8s.io/kubernetes/pkg/scheduler"
	"k8s.io/kubernetes/pkg/scheduler/apis/config"
	"k8s.io/kubernetes/pkg/scheduler/apis/config/latest"
	"k8s.io/kubernetes/pkg/scheduler/apis/config/scheme"
	"k8s.io/kubernetes/pkg/scheduler/apis/config/validation"
)

// load decodes, defaults and validates the text of a file, as kube-scheduler does for its flag --config.
// Without a text it returns the default configuration.
func load(text []byte) (*config.KubeSchedulerConfiguration, error) {
	if len(text) == 0 {
		return latest.Default()
	}
	object, kind, err := scheme.Codecs.UniversalDecoder().Decode(text, nil, nil)
	if err != nil {
		return nil, err
	}
	file, ok := object.(*config.KubeSchedulerConfiguration)
	if !ok {
		return nil, fmt.Errorf("the file is a %s", kind)
	}
	file.APIVersion = kind.GroupVersion().String()
	if problems := validation.ValidateKubeSchedulerConfiguration(file); problems != nil {
		return nil, problems
	}
	return file, checkElection(file)
}

// checkElection returns the error with which kube-scheduler's leader election would not start.
func checkElection(file *config.KubeSchedulerConfiguration) error {
	election := file.LeaderElection
	if !election.LeaderElect {
		return nil
	}
	_, err := leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
		Lock:          &resourcelock.LeaseLock{LockConfig: resourcelock.ResourceLockConfig{Identity: "oracle"}},
		LeaseDuration: election.LeaseDuration.Duration,
		RenewDeadline: election.RenewDeadline.Duration,
		RetryPeriod:   election.RetryPeriod.Duration,
		Callbacks:     leaderelection.LeaderCallbacks{OnStartedLeading: func(context.Context) {}, OnStoppedLeading: func() {}},
	})
	return err
}

// useDefaultOrder rewrites the profiles of file, from which sched was made. They keep the plugins that sched has found
// for each step of filtering, but run them in the order of the default profile.
func useDefaultOrder(file *config.KubeSchedulerConfiguration, sched *scheduler.Scheduler) {
	var defaults []string
	for _, plugin := range must(latest.Default()).Profiles[0].Plugins.MultiPoint.Enabled {
		defaults = append(defaults, plugin.Name)
	}
	sorted := func(set config.PluginSet) config.PluginSet {
		slices.SortFunc(set.Enabled, func(a, b config.Plugin) int {
			return slices.Index(defaults, a.Name) - slices.Index(defaults, b.Name)
		})
		return config.PluginSet{Enabled: set.Enabled, Disabled: []config.Plugin{{Name: "*"}}}
	}
	for _, profile := range file.Profiles {
		found := sched.Profiles[profile.SchedulerName].ListPlugins()
		profile.Plugins.PreFilter = sorted(found.PreFilter)
		profile.Plugins.Filter = sorted(found.Filter)
		profile.Plugins.PostFilter = sorted(found.PostFilter)
	}
}
