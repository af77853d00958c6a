"""Makes room for the ids of imported users, and indexes the users by their e-mail address."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """A server of the previous release can still use the migrated tables."""

    # On SQLite, the migrations of ``auth`` rebuild its table, which would drop the index.
    dependencies = (("accounts", "0001_initial"), ("auth", "0012_alter_user_first_name_max_length"))
    operations = (
        migrations.AlterField(
            model_name="Identity",
            name="id",
            field=models.CharField(primary_key=True, max_length=128, serialize=False),
        ),
        migrations.RunSQL(
            sql=["CREATE INDEX accounts_user_email ON auth_user (email)"],
            reverse_sql=["DROP INDEX accounts_user_email"],
        ),
    )
