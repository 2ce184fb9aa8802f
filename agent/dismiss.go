package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
)

// dismiss handles api.Dismiss. The site's metadata is updated last, because a gateway keeps reporting its own
// losses until it has dismissed them locally.
func (a *Agent) dismiss(ctx context.Context, r api.DismissRequest) (api.DismissResponse, error) {
	if !a.hasPeers() {
		return a.dismissLocal(ctx, r)
	}
	if err := a.site.CheckMajority(); err != nil {
		return api.DismissResponse{}, err
	}
	response, err := a.dismissLocal(ctx, r)
	if err != nil {
		return response, err
	}
	site := api.Site{Members: a.site.Members()}
	others := site.Names(func(m *api.Member) bool { return !m.Self })
	ask := func(c *api.Client) (api.DismissResponse, error) { return api.DismissLocal.Send(ctx, c, r) }
	for _, reply := range api.Ask(a.site, others, ask) {
		if reply.Err != nil {
			response.Failed = append(response.Failed, fmt.Sprintf("%s (%v)", reply.Gateway, reply.Err))
		}
		for _, w := range reply.Response.Warnings {
			if !slices.ContainsFunc(response.Warnings, func(known api.ActiveWarning) bool { return known.Detail == w.Detail }) {
				response.Warnings = append(response.Warnings, w)
			}
		}
	}
	if r.DryRun {
		return response, nil
	}
	return response, fault.OutcomeUnknown.Wrap(a.site.DismissLosses(ctx)) // the gateways have already dismissed their own
}

// dismissLocal handles api.DismissLocal.
func (a *Agent) dismissLocal(_ context.Context, r api.DismissRequest) (response api.DismissResponse, err error) {
	response.Warnings = slices.DeleteFunc(a.reporter.Status().Health, func(w api.ActiveWarning) bool { return !w.Code.Definition().Dismissible })
	if r.DryRun {
		return response, nil
	}
	for _, w := range response.Warnings {
		a.log.Warn("an operator has dismissed a warning", "code", string(w.Code), "detail", w.Detail)
	}
	a.reporter.Roster.Dismiss()
	return response, fault.OutcomeUnknown.Wrap(errors.Join(a.store.DismissLosses(), a.upstream.Dismiss(), a.reporter.DismissIncidents()))
}
