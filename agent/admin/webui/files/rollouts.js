// The latest labeled changes, and the sites that have yet to commit them. Labels and reasons are users' texts.

import {setLink} from './address.js'
import {field, fill, list, setText, showText} from './dom.js'
import * as human from './human.js'

const section = document.getElementById('rollouts')

export function showRollouts(view) {
  section.hidden = !view.rollouts?.length
  list(section.querySelector('ul'), view.rollouts ?? [], r => `${r.to_users} ${r.label}`, 'rollout', (item, r) => {
    fill(item, {label: r.label, kind: r.to_users ? 'users' : 'config', text: r.text})
    // Many sites that have not reported a change were probably not meant to get it.
    const open = r.groups.filter(g => g.state !== 'committed' && (g.state !== 'not reported' || g.count === g.sites.length))
    list(item.querySelector('ul'), open, g => `${g.state} ${g.reason}`, 'rollout-group', showGroup)
    showText(field(item, 'others'), r.more_failures && `Other reasons at ${human.plural(r.more_failures, 'site')}.`)
  })
}

function showGroup(item, group) {
  const more = group.count - group.sites.length
  fill(item, {state: `${group.state}:`, more: more ? `and ${human.count(more)} more` : '', why: group.reason ?? ''})
  list(field(item, 'sites'), group.sites, name => name, 'rollout-site', (link, site) => {
    setText(link, site)
    setLink(link, {site})
  })
}
