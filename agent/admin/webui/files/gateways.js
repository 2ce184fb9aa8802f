// The table of the sites, those with problems first, and that of the gateways of one site.

import {setLink} from './address.js'
import {field, fill, list, setText, showText} from './dom.js'
import * as human from './human.js'

const rowsFirst = 20, rowsMore = 200 // sites that are shown at first, and that the button adds

const sites = document.getElementById('sites')
const gateways = document.getElementById('gateways')
const filter = sites.querySelector('input')
const more = sites.querySelector('.more')

let rows = rowsFirst

// siteQuery returns the parameters that choose the sites of the table. The server has too many to send all.
export function siteQuery() {
  return {rows, filter: sites.hidden ? '' : filter.value.trim()}
}

// onSiteQuery has update called when the result of siteQuery changes.
export function onSiteQuery(update) {
  filter.addEventListener('input', update)
  more.addEventListener('click', () => {
    rows += rowsMore
    update()
  })
}

export function showSites(view) {
  sites.hidden = Boolean(view.site)
  if (sites.hidden) return
  list(sites.querySelector('tbody'), view.sites, s => s.name, 'site-row', (row, s) => {
    setLink(field(row, 'name'), {site: s.name})
    field(row, 'state').dataset.severity = s.summary.severity ?? ''
    const last = s.last_known
    markLastKnown(row, (last || s.outdated) && (s.alive > (s.outdated ?? 0) ? 'partly last known' : 'last known'))
    fill(row, {
      name: s.name,
      state: s.offline_since ? `offline since ${human.moment(s.offline_since)}` : s.summary.severity ? s.summary.text : 'ok',
      summary: s.offline_since && s.summary.text,
      gateways: s.alive < s.gateways ? `${s.alive} of ${s.gateways}` : s.gateways,
      devices: human.count(s.devices + (last?.devices ?? 0)),
      received: human.rate(s.rates.received + (last?.rates.received ?? 0)),
      backlog: human.backlog(s.backlog),
      buffer: s.buffer.text,
      reported: s.alive ? `${human.seconds(s.age_seconds ?? 0)} ago` : s.offline_since ? `${human.between(s.offline_since, view.time)} ago` : '-',
      complete: completeText(s, view.time),
    })
  })
  setText(field(sites, 'count'), human.count(view.sites.length + (view.more_sites ?? 0)))
  showText(more, view.more_sites && `Show ${human.count(Math.min(view.more_sites, rowsMore))} more`)
}

// completeText returns the time before which a site has delivered all its messages, and why that is unknown or stands still.
export function completeText({complete_up_to: time, complete_note: note}, now) {
  const remarks = [time && `${human.between(time, now)} ago`, note].filter(Boolean).join(', ')
  return (time ? human.moment(time) : 'unknown') + (remarks && ` (${remarks})`)
}

export function showGateways(view) {
  gateways.hidden = !view.gateways.length
  gateways.classList.toggle('asked-directly', Boolean(view.gateway))
  list(gateways.querySelector('tbody'), view.gateways, g => g.name, 'gateway-row', (row, g) => {
    const r = g.report, isAlive = g.state === 'alive'
    const isLastKnown = r && (g.state === 'unresponsive' || g.outdated)
    const hasTraffic = r && isAlive || isLastKnown
    const hasBacklog = hasTraffic || g.state === 'left' && r?.backlog.records // otherwise other gateways lead its partitions
    markLastKnown(row, isLastKnown && 'last known')
    if (view.gateway) setLink(field(row, 'name'), {gateway: g.name})
    field(row, 'state').dataset.severity = g.severity ?? (isAlive && !g.outdated ? '' : 'info')
    fill(row, {
      name: g.name,
      state: stateText(g, view),
      devices: hasTraffic ? human.count(r.devices) : '-',
      received: hasTraffic ? human.rate(r.rates.received) : '-',
      backlog: hasBacklog ? human.backlog(r.backlog) : '-',
      oldest: hasBacklog ? human.seconds(r.backlog.oldest_seconds) : '-',
      buffer: g.buffer.text,
      reported: g.seen_seconds >= 0 ? `${human.seconds(g.seen_seconds)} ago` : '-',
      version: r ? human.version(r.software) : '-',
    })
  })
}

// stateText says for how long a gateway has been gone only within its site. Upstream, seen_seconds is the age of its last
// report, which may be from long before it failed.
function stateText(g, view) {
  if (g.offline_since) return `${g.state_text} since ${human.moment(g.offline_since)}`
  const hasDuration = view.gateway && g.state !== 'alive' && g.seen_seconds >= 0
  return g.state_text + (hasDuration ? ` for ${human.seconds(g.seen_seconds)}` : '')
}

// markLastKnown writes a mark below the figures of a row that come from gateways that are not reporting, or removes it.
function markLastKnown(row, mark) {
  for (const name of ['devices', 'received', 'backlog']) {
    if (mark) field(row, name).dataset.lastKnown = mark
    else delete field(row, name).dataset.lastKnown
  }
}
