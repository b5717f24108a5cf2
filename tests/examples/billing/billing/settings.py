import os

import sentry_sdk

SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
INSTALLED_APPS = ["billing", "django_tasks", "rmqcluster.django"]
TASKS = {"default": {"BACKEND": "rmqcluster.django.TaskBackend"}}
ROOT_URLCONF = "billing.urls"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "CONN_MAX_AGE": 600,
        **{key: os.environ[f"DB_{key}"] for key in ("HOST", "PORT", "NAME", "USER", "PASSWORD")},
    }
}

sentry_sdk.init(dsn=os.environ.get("SENTRY_DSN"))
