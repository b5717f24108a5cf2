"""Run in a project from `wagtail start`: edits pages through the admin's views, or prints what Wagtail has indexed."""

import json
import sys

import django

PAGES = 10


def edit(word):
    """Gives each page a title with this word: some singly, the others in bulk."""
    from django.contrib.auth.models import User
    from django.test import Client
    from django.urls import reverse
    from wagtail.models import Page

    browser, home = Client(), Page.objects.get(depth=2)
    browser.force_login(User.objects.get_or_create(username="editor", is_superuser=True)[0])

    def post(address, **form):
        assert browser.post(address, form).status_code == 302

    for kind, action in (("single", {"action-publish": "1"}), ("bulk", {})):
        for number in range(PAGES):
            slug = f"{word}-{kind}-{number}"
            add = reverse("wagtailadmin_pages:add", args=["home", "homepage", home.id])
            post(add, title=f"untitled {number}", slug=slug, **{"action-publish": "1"})
            change = reverse("wagtailadmin_pages:edit", args=[Page.objects.get(slug=slug).id])
            post(change, title=f"{word} {kind} {number}", slug=slug, **action)
    chosen = "&".join(f"id={page.id}" for page in Page.objects.filter(slug__startswith=f"{word}-bulk"))
    post(f"{reverse('wagtail_bulk_action', args=['wagtailcore', 'page', 'publish'])}?{chosen}")


def show(*words):
    from django.apps import apps
    from wagtail.models import Page

    entries = apps.get_model("wagtailsearch", "IndexEntry").objects
    index = sorted(entries.values_list("content_type__model", "object_id", "title", "autocomplete", "body"))
    hits = {word: sorted(page.title for page in Page.objects.live().search(word)) for word in words}
    print(json.dumps({"index": index, "hits": hits}))


if __name__ == "__main__":
    sys.path.insert(0, ".")
    django.setup()
    {"edit": edit, "show": show}[sys.argv[1]](*sys.argv[2:])
