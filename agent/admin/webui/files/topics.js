// The topic tree. The server sends only the part that is visible; see the Go package agent/admin/topics.

import {choice, field, fill, link, list, setText, showText} from './dom.js'
import {get, repeat} from './server.js'
import * as human from './human.js'
import {preview} from './payload.js'
import {showTopic} from './topic.js'

const allLevels = 99
const fewTopics = 60    // up to this many, the whole tree is expanded at first
const maxToggled = 100  // the branches that the user has expanded or collapsed; older choices are forgotten

const section = document.getElementById('topics')
const form = section.querySelector('form')
const byName = new Intl.Collator(undefined, {numeric: true}) // press-2 before press-10

let depth = allLevels   // that is expanded by default
let isDepthChosen = false
let toggled = new Map() // by path: whether the user has expanded a branch
let update              // runs at once after a choice

export function showTopics(isShown) {
  const wasHidden = section.hidden
  section.hidden = !isShown
  showTopic(isShown ? choice('topic') : null)
  markChosen()
  if (!isShown || !wasHidden) return
  if (update) update()
  else update = repeat(1000, load)
}

form.search.addEventListener('input', () => {
  toggled = new Map()
  update()
})
form.addEventListener('submit', event => { // opens a topic even if the tree does not reach back to it
  event.preventDefault()
  const topic = form.search.value.trim()
  if (topic && !/[+#]/.test(topic)) location.hash = link({tab: 'topics', topic})
})

async function load() {
  if (section.hidden) return
  const search = form.search.value.trim()
  const paths = expanded => [...toggled].filter(([, is]) => is === expanded).map(([path]) => path)
  try {
    const tree = await get('topics', {search, depth: search ? allLevels : depth, expand: paths(true), collapse: paths(false)})
    if (search !== form.search.value.trim()) return
    if (!search && !isDepthChosen && tree.topics > fewTopics) {
      depth = tree.children.length === 1 ? 1 : 0
      isDepthChosen = true
      return void update()
    }
    isDepthChosen ||= !search && !tree.searching && tree.topics > 0 // the tree must not collapse while someone is reading it
    show(tree, search)
    if (tree.searching) update()
  } catch (error) {
    showText(field(section, 'error'), `The topics can't be shown: ${error.message}`)
  }
}

// rows returns the visible nodes below a node, in the order of the page.
function rows(parent, level) {
  const all = (parent.children ?? []).sort((a, b) => byName.compare(a.name, b.name)).flatMap(node => [{...node, level}, ...rows(node, level + 1)])
  return parent.more ? [...all, {path: parent.path, level, omitted: parent.more}] : all
}

function show(tree, search) {
  list(section.querySelector('.tree'), rows(tree, 0), row => `${row.level} ${Boolean(row.omitted)} ${row.path}`, 'topic-row', showRow)
  markChosen()
  setText(field(section, 'count'), human.count(tree.topics))
  showText(field(section, 'error'), tree.problem && `Some messages can't be read: ${tree.problem}`)
  const since = tree.since && human.moment(tree.since)
  showText(field(section, 'note'), [
    !tree.topics && !tree.searching && (search ? 'No topic matches.' : 'There are no messages that you may read. Publish one, and it appears here.'),
    tree.searching && `Reading older messages${since ? `, now at ${since}` : ''}…`,
    !tree.searching && tree.omitted && 'Some topics are missing, because there are too many or their names are too long.',
    !tree.searching && since && `The tree has retained topics, and those with a message since ${since}.`,
    !tree.searching && (since || tree.omitted) && 'To open another one, type its name and press Enter.',
  ].filter(Boolean).join(' '))
}

function showRow(item, node) {
  const {last} = node
  const isBranch = node.topics > (last ? 1 : 0)
  item.style.setProperty('--level', Math.min(node.level, 10))
  item.classList.toggle('omitted', Boolean(node.omitted))

  const toggle = item.querySelector('button'), name = field(item, 'name')
  toggle.hidden = !isBranch
  toggle.ariaExpanded = Boolean(node.expanded)
  toggle.ariaLabel = `Topics below ${node.path}`
  toggle.onclick = () => {
    toggled.delete(node.path) // so that it is the newest
    toggled = new Map([...toggled, [node.path, !node.expanded]].slice(-maxToggled))
    update()
  }
  item.onclick = ({target}) => target.closest('a[href], button') || (last ? name : toggle).click()
  if (last) name.href = link({tab: 'topics', topic: node.path})
  else name.removeAttribute('href')
  item.dataset.topic = last ? node.path : ''

  const figures = last ?? (node.expanded ? undefined : node)
  fill(item, {
    name: node.omitted ? `${human.count(node.omitted)} more; search to find them` : node.name || '(empty level)',
    value: last ? preview(last) : isBranch && !node.expanded ? human.plural(node.topics, 'topic') : '',
    age: figures && !node.omitted ? `${human.seconds(figures.age_seconds)} ago` : '',
    rate: figures?.rate ? rate(figures.rate) : '',
  })
  field(item, 'retained').hidden = !last?.retained
}

// rate returns messages per second in the unit that suits them: 4.0 msg/s, 2.0 msg/min.
function rate(perSecond) {
  const [factor, unit] = [[1, 's'], [60, 'min'], [3600, 'h']].find(([factor]) => perSecond * factor >= 0.45) ?? [86_400, 'day']
  return `${human.rate(perSecond * factor)} msg/${unit}`
}

function markChosen() {
  for (const item of section.querySelector('.tree').children) {
    item.ariaCurrent = item.dataset.topic && item.dataset.topic === choice('topic') ? 'true' : null
  }
}
