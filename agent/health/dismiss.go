package health

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
)

// Dismiss handles api.Dismiss. The site's metadata is updated last, because a gateway keeps reporting its own
// losses until it has dismissed them locally.
func (r *Reporter) Dismiss(ctx context.Context, req api.DismissRequest) (api.DismissResponse, error) {
	if err := r.cfg.Site.CheckMajority(); err != nil {
		return api.DismissResponse{}, err
	}
	response, err := r.dismissLocal(ctx, req)
	if err != nil {
		return response, err
	}
	site := api.Site{Members: r.cfg.Site.Members()}
	others := site.Names(func(m *api.Member) bool { return !m.Self })
	ask := func(c *api.Client) (api.DismissResponse, error) { return api.DismissLocal.Send(ctx, c, req) }
	for _, reply := range api.Ask(r.cfg.Site, others, ask) {
		if reply.Err != nil {
			response.Failed = append(response.Failed, fmt.Sprintf("%s (%v)", reply.Gateway, reply.Err))
		}
		for _, w := range reply.Response.Warnings {
			if !slices.ContainsFunc(response.Warnings, func(known api.ActiveWarning) bool { return known.Detail == w.Detail }) {
				response.Warnings = append(response.Warnings, w)
			}
		}
	}
	if req.DryRun {
		return response, nil
	}
	return response, fault.OutcomeUnknown.Wrap(r.cfg.Site.DismissLosses(ctx)) // the gateways have already dismissed their own
}

// dismissLocal handles api.DismissLocal.
func (r *Reporter) dismissLocal(_ context.Context, req api.DismissRequest) (response api.DismissResponse, err error) {
	response.Warnings = slices.DeleteFunc(r.Status().Health, func(w api.ActiveWarning) bool { return !w.Code.Definition().Dismissible })
	if req.DryRun {
		return response, nil
	}
	for _, w := range response.Warnings {
		r.cfg.Logger.Warn("an operator has dismissed a warning", "code", string(w.Code), "detail", w.Detail)
	}
	r.cfg.Roster.Dismiss()
	r.cfg.SaveRoster()
	return response, fault.OutcomeUnknown.Wrap(errors.Join(r.store.DismissLosses(), r.cfg.Uplink.Dismiss(), r.dismissIncidents()))
}
