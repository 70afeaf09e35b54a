"""An mdBook preprocessor that adapts links which were written for the repository.

The book contains only `docs/`. A link to any other file becomes its text, followed by the file's path in
the repository. A link to a `README.md` leads to `index.html`, the name that mdBook gives that page.
"""

import json
import posixpath
import re
import sys

# Code blocks and code spans are matched too, so that nothing inside them is taken for a link.
CODE_OR_LINK = re.compile(
    r"^[ ]*```.*?^[ ]*```"
    r"|`[^`]*`"
    r"|\[(?P<text>(?:`[^`]*`|[^\[\]`])*)\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)\s]*)?\)",
    re.MULTILINE | re.DOTALL,
)


def adapt_link(match, directory):
    text, path, anchor = match["text"], match["path"], match["anchor"] or ""
    if path is None:
        return match[0]
    target = posixpath.normpath(posixpath.join("docs", directory, path))
    if not target.startswith("docs/"):
        # A text that is only the end of the path would repeat it.
        is_path = text.strip("`") == target or text.startswith("`") and target.endswith("/" + text.strip("`"))
        return f"`{target}`" if is_path else f"{text} (`{target}`)"
    if posixpath.basename(path) == "README.md":
        return f"[{text}]({path.removesuffix('README.md')}index.md{anchor})"
    return match[0]


def adapt_chapters(items):
    # The other items are separators and the titles of parts.
    for chapter in (item["Chapter"] for item in items if "Chapter" in item):
        directory = posixpath.dirname(chapter["path"])
        chapter["content"] = CODE_OR_LINK.sub(lambda match: adapt_link(match, directory), chapter["content"])
        adapt_chapters(chapter["sub_items"])


# mdBook first calls `supports RENDERER`, for which the exit status 0 means yes.
if sys.argv[1:2] != ["supports"]:
    _context, book = json.load(sys.stdin)
    adapt_chapters(book["items"])
    json.dump(book, sys.stdout)
