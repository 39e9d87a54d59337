import java.util.Set;
import java.util.TreeSet;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.contract.*;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/** Runs Hadoop's contract tests at the webhdfs:// URL in the argument, and prints the result of each. */
public final class Contract extends AbstractBondedFSContract {
    /** The features of HDFS. Hadoop's own file with them, contract/hdfs.xml, is in no jar. */
    private static final String[] OPTIONS = {
        "is-case-sensitive", "rejects-seek-past-eof", "rename-returns-false-if-dest-exists",
        "rename-returns-false-if-source-missing", "supports-append", "supports-atomic-directory-delete",
        "supports-atomic-rename", "supports-block-locality", "supports-concat", "supports-content-check",
        "supports-file-reference", "supports-getfilestatus", "supports-seek", "supports-strict-exceptions",
        "supports-unix-permissions",
    };

    /**
     * These tests use a file while its output stream is open. With WebHDFS they race with the DataNode, which creates or opens the file
     * in the background. Their results vary at the NameNode too, so they are not printed.
     */
    private static final Set<String> RACES = Set.of(
        "testCreatedFileIsImmediatelyVisible()", "testCreatedFileIsVisibleOnFlush()", "testRenameFileBeingAppended()",
        "testSyncable()");

    private static String url;

    Contract(Configuration configuration) {
        super(configuration);
        for (var option : OPTIONS) {
            configuration.setBoolean("fs.contract." + option, true);
        }
        configuration.set("fs.contract.test.fs.webhdfs", url);
    }

    @Override
    public String getScheme() {
        return "webhdfs";
    }

    public static void main(String[] arguments) {
        url = arguments[0];
        var output = System.out;
        System.setOut(System.err);
        var request = LauncherDiscoveryRequestBuilder.request();
        for (var suite : Contract.class.getClasses()) {
            request.selectors(DiscoverySelectors.selectClass(suite));
        }
        var results = new TreeSet<String>();
        LauncherFactory.create().execute(request.build(), new TestExecutionListener() {
            @Override
            public void executionFinished(TestIdentifier test, TestExecutionResult result) {
                if (test.isTest() && !RACES.contains(test.getDisplayName())) {
                    var error = result.getThrowable().map(thrown -> thrown.getClass().getName()).orElse("");
                    results.add(test.getUniqueId() + " " + result.getStatus() + " " + error);
                }
            }
        });
        results.forEach(output::println);
        System.exit(0);
    }

    public static class Append extends AbstractContractAppendTest {
        @Override
        protected AbstractFSContract createContract(Configuration configuration) {
            return new Contract(configuration);
        }
    }

    public static class Concat extends AbstractContractConcatTest {
        @Override
        protected AbstractFSContract createContract(Configuration configuration) {
            return new Contract(configuration);
        }
    }

    public static class Create extends AbstractContractCreateTest {
        @Override
        protected AbstractFSContract createContract(Configuration configuration) {
            return new Contract(configuration);
        }
    }

    public static class Delete extends AbstractContractDeleteTest {
        @Override
        protected AbstractFSContract createContract(Configuration configuration) {
            return new Contract(configuration);
        }
    }

    public static class GetFileStatus extends AbstractContractGetFileStatusTest {
        @Override
        protected AbstractFSContract createContract(Configuration configuration) {
            return new Contract(configuration);
        }
    }

    public static class Mkdir extends AbstractContractMkdirTest {
        @Override
        protected AbstractFSContract createContract(Configuration configuration) {
            return new Contract(configuration);
        }
    }

    public static class Open extends AbstractContractOpenTest {
        @Override
        protected AbstractFSContract createContract(Configuration configuration) {
            return new Contract(configuration);
        }
    }

    public static class Rename extends AbstractContractRenameTest {
        @Override
        protected AbstractFSContract createContract(Configuration configuration) {
            return new Contract(configuration);
        }
    }

    public static class Seek extends AbstractContractSeekTest {
        @Override
        protected AbstractFSContract createContract(Configuration configuration) {
            return new Contract(configuration);
        }
    }
}
