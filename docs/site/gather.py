"""Gathers the manual's pages, and the files that they link to, as a book for mdBook, in the given folder.

docs/README.md is the table of contents. All files keep their paths, so that links work both in the repository and on the site.
"""

import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
DOCS = HERE.parent
ROOT = DOCS.parent
CONTENTS = DOCS / "README.md"
ENTRY = re.compile(r"( *)- \[(.+?)\]\((.+?)\)")
RELATIVE_LINK = re.compile(r"(?<=\]\()[^):#]+(?=[)#])")


def title(page: Path) -> str:
    """Return the first heading."""
    return page.read_text().partition("\n")[0].removeprefix("# ")


def pages_in(folder: Path) -> list[Path]:
    """List the pages of a folder, in the order of their names."""
    return sorted(folder.glob("*.md"))


class Book:
    """The source folder of a book."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def place(self, file: Path) -> Path:
        """Return where a file of the repository goes, with its folder made."""
        place = self.folder / file.relative_to(ROOT)
        place.parent.mkdir(parents=True, exist_ok=True)
        return place

    def add_page(self, name: str, page: Path) -> str:
        """Copy a page, and return its link for the summary."""
        self.place(page).write_text(RELATIVE_LINK.sub(lambda link: self.add_target(page, link[0]), page.read_text()))
        return f"[{name}]({page.relative_to(ROOT)})"

    def add_target(self, page: Path, link: str) -> str:
        """Copy a picture or a source file to which a page links, and return the link for the site."""
        target = (page.parent / link).resolve()
        if target.is_dir():
            return f"{link}/index.md"
        if not target.exists():
            sys.exit(f"{page.relative_to(ROOT)} links to {link}, which does not exist")
        if target.suffix != ".md":
            shutil.copy(target, self.place(target))
        return link

    def add_folder(self, name: str, folder: Path) -> str:
        """Write a list of a folder's pages, and return its link for the summary."""
        entries = "".join(f"- [{title(page)}]({page.name})\n" for page in pages_in(folder))
        self.place(folder / "index.md").write_text(f"# {name}\n\n{entries}")
        return f"[{name}]({folder.relative_to(ROOT)}/index.md)"

    def add_all(self) -> Iterator[str]:
        """Copy what the table of contents lists, and yield the lines of the summary."""
        yield self.add_page("weft", ROOT / "README.md")
        yield self.add_page("Contents", CONTENTS)
        for line in CONTENTS.read_text().splitlines():
            if line.startswith("## "):
                yield f"\n{line[1:]}\n"
            elif entry := ENTRY.match(line):
                indent, name, link = entry.groups()
                target = (DOCS / link).resolve()
                if target.is_dir():
                    yield f"{indent}- {self.add_folder(name, target)}"
                    yield from (f"{indent}  - {self.add_page(title(page), page)}" for page in pages_in(target))
                else:
                    yield f"{indent}- {self.add_page(name, target)}"


def main(folder: Path) -> None:
    """Write the book, and fail if a page is not in it."""
    book = Book(folder / "src")
    summary = "\n".join(book.add_all())
    (book.folder / "SUMMARY.md").write_text(f"{summary}\n")
    for name in ("book.toml", "site.css"):
        shutil.copy(HERE / name, folder)
    if unlisted := [str(page.relative_to(ROOT)) for page in DOCS.rglob("*.md") if not book.place(page).exists()]:
        sys.exit(f"Add these pages to docs/README.md: {', '.join(unlisted)}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
